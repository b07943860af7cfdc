package spec

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func validateEmitter(t *testing.T, fields string) error {
	c, err := ParseJSON(withEmitter(fields))
	require.NoError(t, err)
	return c.Validate()
}

func TestReservedDirectoriesAreRejectedWhenApplied(t *testing.T) {
	for _, dir := range []string{".", "out/..", "wal", "./wal/x", "out/../snapshots", "dlq/", "doubt", "identity.tmp", "wal-new"} {
		require.ErrorContains(t, validateEmitter(t, `"kind":"file","file":{"directory":"`+dir+`"}`), "reserved", dir)
	}
	for _, dir := range []string{"out", "out/wal", "wallet", "audit", "/mnt/wal"} {
		require.NoError(t, validateEmitter(t, `"kind":"file","file":{"directory":"`+dir+`"}`))
	}
}

// Validation errors end up in the audit trail.
func TestErrorsDoNotQuoteTheURL(t *testing.T) {
	for _, address := range []string{"ftp://x/?k=hush", "http://x/?k=hush#a", "http://x:0/hush", "http://${env:HOST}/hush", "http://x/hush?k=REDACTED"} {
		err := validateEmitter(t, `"kind":"webhook","webhook":{"url":"`+address+`"}`)
		require.ErrorContains(t, err, "webhook.url", address)
		require.NotContains(t, err.Error(), "hush")
	}
}

func TestWebhookTLSNeedsHTTPSReferencesAndAWholePair(t *testing.T) {
	for fields, want := range map[string]string{
		`"url":"http://x/","tls":{"ca":"${env:A}"}`:                "tls: needs a url with https",
		`"url":"https://x/","tls":{"cert":"${env:A}"}`:             "tls: cert and key must be set together",
		`"url":"https://x/","tls":{"cert":"${env:A}","key":"pem"}`: "tls.key: want a reference",
	} {
		require.ErrorContains(t, validateEmitter(t, `"kind":"webhook","webhook":{`+fields+`}`), want)
	}
}
