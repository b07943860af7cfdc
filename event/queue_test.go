package event

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAProducerCannotAddressAnEventButEveryEventCanBeCopied(t *testing.T) {
	body := `{"specversion":"1.0","id":"1","source":"s","type":"t","penstockqueue":"q","penstockqueuesender":"admin"`
	for i := range MaxExtensions {
		body += fmt.Sprintf(`,"x%d":"v"`, i)
	}
	all, err := ParseHTTP(http.Header{"Content-Type": {"application/cloudevents+json"}}, strings.NewReader(body+"}"), Limits{}, Defaults{}, nil)
	require.NoError(t, err)
	e := all[0]
	require.Len(t, e.Extensions, MaxExtensions)
	require.Empty(t, e.Addressees())

	e.SetOwn(ExtensionQueue, "q")
	stored, err := DecodeRecord(e.AppendRecord(nil))
	require.NoError(t, err)
	require.EqualValues(t, "q", stored.Addressees())
	letter, err := ParseStructured(e.AppendStructured(nil))
	require.NoError(t, err)
	require.Equal(t, e, letter)
}

func TestAProducerCannotSendEndlessReservedExtensions(t *testing.T) {
	body := `{"specversion":"1.0","id":"1","source":"s","type":"t"`
	for i := range 1000 {
		body += fmt.Sprintf(`,"penstockqueue%d":"v"`, i)
	}
	_, err := ParseStructured([]byte(body + "}"))
	require.ErrorContains(t, err, "extension attributes")
}
