package delivery

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/internal/untrusted"
)

func TestAFingerprintIgnoresIdsAndNumbersButNotTheCause(t *testing.T) {
	of := func(status int, response string) Fingerprint {
		return FingerprintOf(event.IDKey{}, Attempt{Class: ClassPermanent, Status: status, Reason: "rejected", Body: untrusted.Stored([]byte(response))})
	}
	one := of(422, `{"id":"ord-48211","by":"ann@example.com","at":"2026-01-02T10:00:00Z","error":"currency is required"}`)
	require.Equal(t, one, of(422, `{"id":"7","by":"bob@example.org","at":"2027-11-12T23:59:01.5Z","error":"currency is required"}`))
	require.NotEqual(t, one, of(422, `{"id":"7","by":"bob@example.org","at":"2027","error":"amount is required"}`))
	require.NotEqual(t, of(404, ""), of(410, ""))
	page := strings.Repeat("a long page ", 100)
	require.Equal(t, of(500, page[:1000]), of(500, page[:995]), "the cut of a long response makes no difference")

	parsed, err := ParseFingerprint(one.String())
	require.NoError(t, err)
	require.Equal(t, one, parsed)
	require.Equal(t, "010201a6", StatusFingerprint(ClassPermanent, 422).String(), "a job's selection depends on it")
}

func TestAFingerprintCannotBeComputedWithoutTheKeyOfItsChannel(t *testing.T) {
	a := Attempt{Class: ClassPermanent, Body: untrusted.Stored([]byte("no patient Miller"))}
	own := FingerprintOf(event.HashKey{1}.IDKey(1), a)
	require.NotEqual(t, own, FingerprintOf(event.HashKey{2}.IDKey(1), a))
	require.NotEqual(t, own, FingerprintOf(event.HashKey{1}.IDKey(2), a))
}
