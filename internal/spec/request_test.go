package spec

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// withWebhook returns a channel whose emitter has the keys of a webhook, in YAML.
func withWebhook(t *testing.T, keys string) *Channel {
	channels, err := ParseYAML([]byte(`channels: [{name: c, semantics: at-least-once, order: none,
  emitters: [{name: e, kind: webhook, webhook: {url: "http://a/", ` + keys + `}}]}]`))
	require.NoError(t, err, keys)
	return &channels[0]
}

func TestUnusableMethodsAndFieldsAreRejected(t *testing.T) {
	for keys, want := range map[string]string{
		`method: GET`:                              `method: "GET" is not one of`,
		`fields: {/a: hush}`:                       "fields: needs mode: plain",
		`mode: plain, fields: {a: hush}`:           "not a JSON Pointer",
		`mode: plain, fields: {"": hush}`:          "not a JSON Pointer",
		`mode: plain, fields: {/a: hush, /a/b: x}`: `"/a/b" is inside "/a"`,
		`mode: plain, fields: {/api_key: hush}`:    "fields[/api_key]: contains a credential",
		`mode: plain, fields: {/a: "${hush}"}`:     "malformed reference",
		`mode: plain, fields: {/a: REDACTED}`:      "placeholder",
	} {
		err := withWebhook(t, keys).Validate()
		require.ErrorContains(t, err, want)
		require.NotContains(t, err.Error(), "hush")
	}

	c := withWebhook(t, `mode: plain, method: PUT, fields: {/api_key: "${env:A}", /a/b: 1.10, /a/c: ""}`)
	require.NoError(t, c.Validate())
	c.Emitters[0].Batch.Events = 2
	require.ErrorContains(t, c.Validate(), "fields: needs batch.events: 1")
}

func TestALiteralFieldIsHiddenAndKeptOnlyAtItsPlaceAndURL(t *testing.T) {
	stored := withWebhook(t, `mode: plain, fields: {/a: hush, /b: "${env:B}"}`)
	edit := stored.Redacted()
	require.Equal(t, map[string]string{"/a": "REDACTED", "/b": "${env:B}"}, edit.Emitters[0].Webhook.Fields)
	require.NotContains(t, strings.Join(AuditedChanges(nil, stored), ""), "hush")
	require.NoError(t, edit.ValidateEdit())
	require.True(t, edit.KeepsValues())
	full, err := edit.WithKept(stored)
	require.NoError(t, err)
	require.Equal(t, "hush", full.Emitters[0].Webhook.Fields["/a"])
	require.Equal(t, "REDACTED", edit.Emitters[0].Webhook.Fields["/a"])

	edit.Emitters[0].Webhook.URL = "http://other/"
	_, err = edit.WithKept(stored)
	require.ErrorContains(t, err, "replace REDACTED in fields[/a]")
	_, err = withWebhook(t, `mode: plain, fields: {/text: REDACTED}`).WithKept(stored)
	require.ErrorContains(t, err, "fields[/text]: has REDACTED, but no value is stored")
}

func TestASchemeByWhichNoHandlerCouldVerifyIsRejected(t *testing.T) {
	const signed = `secrets: ["${env:A}"], `
	for keys, want := range map[string]string{
		`scheme: github`:                                                        "secrets: is required by the scheme github",
		signed + `scheme: gitlab`:                                               `webhook.scheme: "gitlab" is not one of`,
		signed + `hmac: {header: A}`:                                            "webhook.hmac: applies only to the scheme hmac",
		signed + `scheme: stripe, mode: structured`:                             "sends only the data",
		signed + `scheme: github, headers: {x-github-event: push}`:              "is set by the scheme github",
		signed + `scheme: github, header_from: {X-Hub-Signature-256: event.id}`: "is set by the scheme github",
		signed + `scheme: hmac, hmac: {header: authorization}, aws: {service: s3, region: eu-west-1}`: "which oauth2 and aws set too",
		signed + `scheme: hmac`:                                                                      "webhook.hmac.header",
		signed + `scheme: hmac, hmac: {header: host}`:                                                "is set by Penstock",
		signed + `scheme: hmac, hmac: {header: A, prefix: " a"}`:                                     "begins with white space",
		signed + `scheme: hmac, hmac: {header: A, separator: ";"}`:                                   "separator: has no effect",
		signed + `scheme: hmac, hmac: {header: A, timestamp_header: a, signed: "{timestamp}{body}"}`: "is the header of the signature",
	} {
		require.ErrorContains(t, withWebhook(t, keys).Validate(), want)
	}

	c := withWebhook(t, signed+`scheme: github, fields: {/a: b}`)
	require.NoError(t, c.Validate())
	c.Emitters[0].Batch.Events = 2
	require.ErrorContains(t, c.Validate(), "scheme: needs batch.events: 1")
}

func TestASchemeWarnsOfWhatItsHandlerDoesNotExpect(t *testing.T) {
	const twoSecrets = `secrets: ["${env:A}", "${env:B}"], `

	// Stripe's header can hold several signatures, so a second secret is no reason for a warning.
	require.Empty(t, withWebhook(t, twoSecrets+`scheme: stripe`).SchemeWarnings())

	// These patterns match parts of the warnings, which are joined with semicolons.
	const (
		bodyDiffers      = "has split.*has a transform"
		typeDiffers      = "X-GitHub-Event may differ"
		secretUnused     = "only the first secret signs"
		noFurtherWarning = "[^;]*$"
		noWarning        = "^$"
	)
	for scheme, want := range map[string]string{
		SchemeGitHub:   bodyDiffers + ".*" + typeDiffers + ".*" + secretUnused + "$",
		SchemeStripe:   bodyDiffers + noFurtherWarning, // Stripe has no header for the type
		SchemeStandard: noWarning,                      // the default scheme imitates no sender
	} {
		// Split and the transform change the body that the handler gets, and TypeFrom changes the event type.
		c := withWebhook(t, twoSecrets+`scheme: `+scheme)
		c.Split, c.TypeFrom = "/a", "/b"
		c.Emitters[0].Transform = "data"

		require.Regexp(t, want, strings.Join(c.SchemeWarnings(), "; "))
	}
}

func TestAContentTypeThatCannotWorkIsRejected(t *testing.T) {
	const form = "content_type: application/x-www-form-urlencoded"
	for keys, want := range map[string]string{
		`headers: {content-type: text/plain}`:                      "use content_type",
		`content_type: application/json`:                           "content_type: needs mode: plain",
		`mode: structured, content_type: application/json`:         "content_type: needs mode: plain",
		`mode: plain, content_type: json`:                          "is not a media type",
		`mode: plain, content_type: "text/*"`:                      "is not a media type",
		`mode: plain, content_type: "text/plain\n"`:                "is not a media type",
		`mode: plain, content_type: "text/json; charset=utf-7"`:    "writes only utf-8",
		`mode: plain, content_type: text/xml`:                      "text/xml needs a transform",
		`mode: plain, content_type: text/xml, fields: {/a: b}`:     "fields: needs JSON or a form",
		`mode: plain, fields: {/: b}, ` + form:                     "has an empty key",
		`mode: plain, content_type: a/` + strings.Repeat("b", 255): "more than 256",
	} {
		require.ErrorContains(t, withWebhook(t, keys).Validate(), want, keys)
	}

	c := withWebhook(t, `mode: plain, fields: {/a/b: c}, `+form)
	c.Emitters[0].Transform = "data"
	require.NoError(t, c.Validate())
	c.Emitters[0].Webhook.Fields = nil
	c.Emitters[0].Batch.Events = 2
	require.ErrorContains(t, c.Validate(), "content_type: needs batch.events: 1")
	c.Emitters[0].Webhook.ContentType = "application/vnd.api+json"
	require.NoError(t, c.Validate())
}

func TestSchemeWarningsNameAConfiguredHeaderThatOverridesAStoredOne(t *testing.T) {
	const shop = "X-Shopify-Shop-Domain"
	warnings := func(inboundScheme, emitterScheme, header string) string {
		c := Channel{
			Inbound:  &Inbound{Scheme: inboundScheme, Headers: []string{"X-Tenant"}},
			Emitters: []Emitter{{Webhook: &Webhook{Scheme: emitterScheme, Headers: map[string]string{header: "fixed"}}}},
		}
		return strings.Join(c.SchemeWarnings(), "; ")
	}

	require.Contains(t, warnings(SchemeShopify, SchemeShopify, shop), "its headers set "+shop)
	require.Contains(t, warnings(SchemeShopify, SchemeShopify, "x_tenant"), "its headers set x_tenant")
	require.Contains(t, warnings(SchemeStandard, "", "X-Tenant"), "standard-webhooks, but its headers set X-Tenant")

	require.Empty(t, warnings(SchemeShopify, SchemeShopify, "X-Not-Stored"))
	require.Empty(t, warnings(SchemeShopify, SchemeGitHub, shop), "another scheme restores nothing")
}
