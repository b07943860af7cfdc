package spec

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"
)

func withEmitter(fields string) []byte {
	return []byte(`{"name":"c","semantics":"at-least-once","order":"none","emitters":[{"name":"e",` + fields + `}]}`)
}

func TestStoredFormHasTheKeysThatUsersWrite(t *testing.T) {
	text := withEmitter(`"kind":"file","batch":{"events":7}`)
	c, err := ParseJSON(text)
	require.NoError(t, err)
	require.Equal(t, c, parseOne(t, "channels: ["+string(text)+"]"))
	require.Contains(t, string(c.Canonical()), `"batch":{"events":7,"bytes":"8MiB","linger":"1s"}`)
	output, err := json.Marshal(c)
	require.NoError(t, err)
	require.Equal(t, string(output), string(c.Canonical()))

	next := c.clone()
	next.Emitters[0].Batch.Events = 8
	require.Equal(t, []Change{{"emitters[e].batch.events", []byte("7"), []byte("8")}}, Diff(&c, &next))
}

func TestUnusableURLsAreRejectedButStillLoad(t *testing.T) {
	for address, want := range map[string]string{
		"http://h/notify?team=on call":  "white space",
		"http://h/hook ":                "white space",
		"http://h/hook\u00a0":           "white space",
		"http://h/?token=${HOOK_TOKEN}": "malformed reference",
		"http://h/${env:TOKEN":          "malformed reference",
		"http://h/${file:}":             "malformed reference",
		"http://h/?token=${env:TOKEN}":  "",
		"http://h/${file:/my keys/a}":   "",
	} {
		c, err := ParseJSON(withEmitter(`"kind":"webhook","webhook":{"url":"` + address + `"}`))
		require.NoError(t, err)
		require.Equal(t, address, c.Emitters[0].Webhook.URL)

		if want == "" {
			require.NoError(t, c.Validate(), address)
		} else {
			require.ErrorContains(t, c.Validate(), want, address)
		}
	}
}
