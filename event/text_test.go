package event

import (
	"bytes"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/windowstext"
)

func TestEachLineOfATextIsAnEventWithAllItsBytes(t *testing.T) {
	events, err := parse(t, header("Content-Type", "text/plain; charset=UTF-8", "Idempotency-Key", "k"),
		[]byte("Zürich\r\n\n \t\r\n\tat main \ngr\xfc\xdfe\n{\"a\":1}"))
	require.NoError(t, err)
	require.Equal(t, []string{"Zürich", "\tat main ", "gr\xfc\xdfe", `{"a":1}`}, dataOf(events))
	require.Equal(t, "k/3", events[3].ID)
	require.Contains(t, string(events[2].AppendStructured(nil)), `"datacontenttype":"text/plain","data_base64":"Z3L832U="`)
	require.Contains(t, string(events[3].AppendStructured(nil)), `"datacontenttype":"text/plain; charset=utf-8","data":"{\"a\":1}"`)
}

func TestATextFromWindowsGivesTheLinesThatItsAuthorSees(t *testing.T) {
	wide := strings.Repeat("語", 10_000) // larger in UTF-8 than in UTF-16

	for encoding, saved := range windowstext.Forms("Zürich\n\n" + wide + "\n") {
		events, err := parse(t, header("Content-Type", "text/plain"), saved)
		require.NoError(t, err, encoding)
		require.Equal(t, []string{"Zürich", wide}, dataOf(events), encoding)

		_, err = ParseHTTP(header("Content-Type", "text/plain"), bytes.NewReader(saved), Limits{BodyBytes: 25_000}, testDefaults, counter())
		requireRejected(t, err, TooLarge)

		// The data of a CloudEvent stays as it is.
		events, err = parse(t, header("Content-Type", "text/plain", "ce-specversion", "1.0", "ce-id", "1", "ce-source", "s", "ce-type", "t"), saved)
		require.NoError(t, err, encoding)
		require.Equal(t, []string{string(saved)}, dataOf(events), encoding)
	}
}

func TestATextIsRejectedWithItsLineOrItsCharset(t *testing.T) {
	text := header("Content-Type", "text/plain")
	_, err := ParseHTTP(text, strings.NewReader("1234\r\n\n 1234\n"), Limits{EventBytes: 4}, testDefaults, counter())
	require.ErrorContains(t, requireRejected(t, err, TooLarge), "event 1: line 3, column 1")
	_, err = ParseHTTP(text, strings.NewReader("a\nb\nc"), Limits{Events: 2}, testDefaults, counter())
	require.ErrorContains(t, requireRejected(t, err, TooLarge), "line 3")
	_, err = parse(t, header("Content-Type", "text/plain; charset=utf-16"), []byte("a"))
	require.ErrorContains(t, requireRejected(t, err, UnsupportedType), "utf-16")
	_, err = parse(t, header("Content-Type", "application/x-www-form-urlencoded"), []byte("a"))
	require.ErrorContains(t, requireRejected(t, err, UnsupportedType), "text/plain")
}
