package spec

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAnEventChoosesNoHeaderThatFramesRoutesOrAuthenticates(t *testing.T) {
	for name := range strings.FieldsSeq(`Host content_length Transfer-Encoding Content-Type Expect Connection ce-id Webhook-Id Penstock-Position
		traceparent Authorization Proxy-Authorization Cookie X-Api-Key X-Auth-User X-Hub-Signature-256 Stripe-Signature X-Amz-Target Forwarded
		X_Forwarded_For X-Real-IP X-Original-URL X-HTTP-Method X-HTTP-Method-Override X-Host Remote-User a/b`) {
		require.ErrorContains(t, withWebhook(t, `header_from: {"`+name+`": event.id}`).Validate(), `header_from: "`+name+`"`)
	}
	require.NoError(t, withWebhook(t, `header_from: {Idempotency-Key: event.id, X-Tenant: data.tenant, If-Match: data.etag, X-Author: data.by}`).Validate())
	require.ErrorContains(t, withWebhook(t, `headers: {x-a: b}, header_from: {X-A: event.id}`).Validate(), "set twice")
	require.ErrorContains(t, withWebhook(t, `header_from: {X-A: event.id, x-a: event.id}`).Validate(), "set twice")
}

func TestAPathAndHeadersFromTheEventNeedSingleEvents(t *testing.T) {
	for _, keys := range []string{`path: '["a"]'`, `header_from: {X-A: event.id}`} {
		c := withWebhook(t, keys)
		c.Emitters[0].Batch.Events = 2
		require.ErrorContains(t, c.Validate(), "needs batch.events: 1")
	}
}

func TestAnEditCannotSendAKeptValueToAnotherPath(t *testing.T) {
	_, err := withWebhook(t, `headers: {X-A: REDACTED}, path: '["mine"]'`).WithKept(withWebhook(t, `headers: {X-A: hush}`))
	require.ErrorContains(t, err, "differs from the stored path")
}

func transforming(t *testing.T, channel, emitters string) *Channel {
	channels, err := ParseYAML([]byte(`channels: [{name: c, semantics: at-least-once, order: none, ` + channel + ` emitters: [` + emitters + `]}]`))
	require.NoError(t, err)
	return &channels[0]
}

func TestATransformIsRejectedForCopiesOfPostgreSQLTables(t *testing.T) {
	emitter := func(config string) string {
		return `{name: e, kind: plugin, transform: data, plugin: {name: postgres, config: ` + config + `}}`
	}
	require.ErrorContains(t, transforming(t, "", emitter(`{apply: {a: b}}`)).Validate(), "plugin.config.apply")
	require.NoError(t, transforming(t, "", emitter(`{table: a}`)).Validate())
}

func TestAnExpressionThatYAMLMisreadsGetsAdviceOnQuoting(t *testing.T) {
	parse := func(line string) error {
		_, err := ParseYAML([]byte(minimal + "  emitters:\n  - name: e\n    kind: webhook\n    " + line + "\n"))
		return err
	}

	for _, line := range []string{
		`transform: {"text": data.id}`,
		`transform: {"text": "Order " + data.id}`,
		`transform: "Order " + data.id`,
		`transform: '{"text": "it's"}'`,
		"transform:\n      text: data.id",
		`filter: !has(data.test)`,
		`filter: ! has(data.test)`,
		`filter: !has(data.test) && data.paid`,
		`filter: data.paid ? true : false`,
		`webhook: {path: ["orders", data.id]}`,
		`webhook: {header_from: {X-A: "a" + data.id}}`,
	} {
		require.ErrorContains(t, parse(line), "put the value in single quotes", line)
		require.NotContains(t, parse(line).Error(), "Go struct", line)
	}

	for _, line := range []string{
		`filter: data.a != 1 && !data.b`,
		`filter: '!data.b'`,
		"filter: |\n      !data.b",
		"filter: data.a &&\n      !data.b",
		`filter: data.a # !b`,
	} {
		require.NoError(t, parse(line), line)
	}

	for _, line := range []string{`types: [a`, `webhook: {path: '["a"]', ulr: b}`} {
		require.NotContains(t, parse(line).Error(), "single quotes", line)
	}
}
