package spec

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/frozen"
)

// sparseChannels sets as few keys as possible, in each section that has defaults of its own.
const sparseChannels = `
channels:
- name: unordered
  semantics: at-least-once
  order: none
  sources: [{name: source, plugin: {name: p}}]
  emitters:
  - {name: webhook, kind: webhook, webhook: {url: "https://example.com/"}}
  - {name: hmac, kind: webhook, webhook: {url: "https://example.com/", scheme: hmac, secrets: ["${env:S}"], hmac: {header: X-S}}}
  - name: oauth2
    kind: webhook
    webhook: {url: "https://example.com/", oauth2: {token_url: "https://example.com/t", client_id: c, client_secret: "${env:S}"}}
  - {name: aws, kind: webhook, webhook: {url: "https://example.com/", aws: {service: sqs, region: eu-west-1}}}
  - {name: file, kind: file}
  - {name: stdout, kind: stdout}
  - {name: plugin, kind: plugin, plugin: {name: p}}
  - {name: queue, kind: queue}
- {name: by-key, semantics: exactly-once, order: key, emitters: [{name: file, kind: file}]}
- {name: total, semantics: at-most-once, order: total, emitters: [{name: queue, kind: queue}]}
- {name: github, semantics: at-least-once, order: none, inbound: {scheme: github, secrets: ["${env:S}"]}}
- {name: stripe, semantics: at-least-once, order: none, inbound: {scheme: stripe, secrets: ["${env:S}"]}}
- {name: hmac, semantics: at-least-once, order: none, inbound: {scheme: hmac, secrets: ["${env:S}"], hmac: {header: X-S}}}
- {name: shared, semantics: at-least-once, order: none, inbound: {scheme: shared-secret, secrets: ["${env:S}"]}}
`

// releasedSpecs returns sparseChannels as 0.3.0 has stored them.
func releasedSpecs(t *testing.T) [][]byte {
	const path = "testdata/format/stored-level-1.jsonl"

	channels, err := ParseYAML([]byte(sparseChannels))
	require.NoError(t, err)

	var initial []byte
	for _, c := range channels {
		initial = append(append(initial, c.Canonical()...), '\n')
	}
	return bytes.Split(bytes.TrimSpace(frozen.Read(t, path, initial)), []byte("\n"))
}

// A stored spec is parsed over the defaults of the running build, and the state's hash covers only its bytes. So a new
// default for a key that isn't stored would change existing channels unnoticed, and only on the upgraded nodes.
func TestParsingAddsNothingToAStoredSpec(t *testing.T) {
	for _, stored := range releasedSpecs(t) {
		c, err := ParseJSON(stored)
		require.NoError(t, err)

		require.Equal(t, string(stored), string(c.Canonical()), "see docs/internals/extending.md#a-default")
	}
}

// These defaults are never stored, but are worked out where they are used.
func TestAbsentKeysOfAStoredSpecKeepTheirMeaning(t *testing.T) {
	const logBytes = 100 << 20

	var meanings strings.Builder
	for _, stored := range releasedSpecs(t) {
		c, err := ParseJSON(stored)
		require.NoError(t, err)

		fmt.Fprintln(&meanings, c.Name, "retention.max_unresolved", c.Retention.BacklogLimit(logBytes))
		if in := c.Inbound; in != nil {
			fmt.Fprintln(&meanings, c.Name, "inbound.tolerance", in.TimestampTolerance())
			fmt.Fprintln(&meanings, c.Name, "inbound.id", in.SignatureScheme().ID)
			fmt.Fprintln(&meanings, c.Name, "inbound.type", in.SignatureScheme().Type)
		}

		for _, e := range c.Emitters {
			fmt.Fprintln(&meanings, c.Name, e.Name, "late_after", e.LateLimit(false), e.LateLimit(true))
			if w := e.Webhook; w != nil {
				fmt.Fprintln(&meanings, c.Name, e.Name, "webhook.scheme", w.SignatureScheme().Name)
				fmt.Fprintln(&meanings, c.Name, e.Name, "webhook.mode is plain", w.SendsPlainData())
			}
		}
	}

	released := frozen.Read(t, "testdata/format/absent-keys-level-1.txt", []byte(meanings.String()))
	require.Equal(t, string(released), meanings.String(), "see docs/internals/extending.md#a-default")
}
