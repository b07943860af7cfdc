package spec

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func channelPostingTo(t *testing.T, address string) *Channel {
	c, err := ParseJSON([]byte(`{"name":"c","semantics":"at-least-once","order":"none",
		"emitters":[{"name":"e","kind":"webhook","webhook":{"url":"` + address + `"}}]}`))
	require.NoError(t, err)
	return &c
}

func TestOnlyAdminsSeeTheLiteralPathOfAURL(t *testing.T) {
	for address, want := range map[string]string{
		"https://x.example":                    "https://x.example",
		"https://x.example/${file:/run/a}":     "https://x.example/${file:/run/a}",
		"HTTPS://[::1]:8/a/hush":               "HTTPS://[::1]:8/[REDACTED path]",
		"https://x.example/hush${env:A}?k=a/b": "https://x.example/[REDACTED path]/${env:A}?k=REDACTED",
	} {
		shown := channelPostingTo(t, address).Redacted()
		require.Equal(t, want, shown.Emitters[0].Webhook.URL)
		require.Equal(t, shown, shown.Redacted())
		if want != address {
			require.ErrorContains(t, shown.ValidateEdit(), "only admins can read")
		}
	}
}

func TestAuditedChangesLoseThePathsOfURLsEvenIfTheyWereCutShort(t *testing.T) {
	first, second := channelPostingTo(t, "https://x.example/${file:/a b}/hush"), channelPostingTo(t, `https://x.example/\"hush`)
	lines := []string{
		`~ emitters[e].webhook.url: "https://x.example/hush… -> "https://x.example/hush"`,
		`- emitters[e]: {"webhook":{"url":"https://x.example/hush…`,
	}
	lines = append(lines, AuditedChanges(first, second)...)
	lines = append(lines, strings.Join(AuditedChanges(nil, first), " "), strings.Join(AuditedChanges(second, &Channel{}), " "))

	for _, line := range lines {
		require.Contains(t, line, "hush")
		require.NotContains(t, RedactAuditedChange(line), "hush")
		require.Contains(t, RedactAuditedChange(line), "https://x.example/[REDACTED path]")
	}
}

func TestAuditedChangesHaveWholeOldValuesUpToTheirLimit(t *testing.T) {
	before, after := channelPostingTo(t, "https://x.example"), channelPostingTo(t, "https://x.example")
	before.Schema = RawJSON(`{"title":"` + strings.Repeat("s", 60_000) + `"}`)
	before.Emitters[0].Transform = strings.Repeat("t", MaxFilterBytes)

	record := strings.Join(AuditedChanges(before, after), "\n")
	require.True(t, strings.Contains(record, string(before.Schema)))
	require.True(t, strings.Contains(record, before.Emitters[0].Transform))

	before.Emitters[0].Filter = strings.Repeat("f", maxFormerBytes)
	require.Less(t, len(strings.Join(AuditedChanges(before, after), "\n")), maxFormerBytes)
}
