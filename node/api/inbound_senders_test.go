package api

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/internal/spec"
)

func TestASenderChoosesTheFormatAndThePlaceOfItsTimestamp(t *testing.T) {
	formats := map[string]func(time.Time) string{
		spec.TimestampSeconds:      func(at time.Time) string { return fmt.Sprint(at.Unix()) },
		spec.TimestampMilliseconds: func(at time.Time) string { return fmt.Sprint(at.UnixMilli()) },
		spec.TimestampRFC3339: func(at time.Time) string {
			return at.In(time.FixedZone("", 7200)).Format("2006-01-02T15:04:05.000Z07:00")
		},
	}

	for sig, h := range map[string]spec.HMAC{
		"Sig: v1=%.0s%s":        {TimestampHeader: "At"},
		"Sig: t=%s,v1=00,v1=%s": {TimestampPrefix: "t="},
		"Sig: ts=%s; v1=%s":     {TimestampPrefix: "ts="},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newSurface(t)
			send := func(signed, shown string) response {
				return s.call("POST", inboundPath, "{}", jsonType, "At: "+shown, fmt.Sprintf(sig, shown, hexMAC("secret", signed+".{}")))
			}

			for format, write := range formats {
				h.Header, h.Prefix, h.Signed, h.TimestampFormat = "Sig", "v1=", "{timestamp}.{body}", format
				s.putInbound(orders(), spec.Inbound{Scheme: spec.SchemeHMAC, HMAC: h}, "secret")

				old := write(time.Now().Add(-6 * time.Minute))
				require.Contains(t, send(old, old).problem(401, "unauthorized").Detail, "away from this node's clock")
				require.Contains(t, send(old, write(time.Now())).problem(401, "unauthorized").Detail, "does not match")

				for other, write := range formats {
					now := write(time.Now())
					require.Equal(t, other == format, send(now, now).code == 200, "%s as %s in %s", other, format, sig)
				}
			}
		})
	}
}

func TestACompressedWebhookMayBeSignedInEitherForm(t *testing.T) {
	s := newSurface(t, func(l *limits) { l.Limits.BodyBytes = 100_000 })
	s.putInbound(orders(), spec.Inbound{Scheme: spec.SchemeGitHub}, "secret")
	send := func(wire, signed string) response {
		return s.call("POST", inboundPath, wire, jsonType, "Content-Encoding: gzip", "X-Hub-Signature-256: sha256="+hexMAC("secret", signed))
	}

	small, large, bomb := `{"n":1}`, `"`+strings.Repeat("x", 50_000)+`"`, strings.Repeat(" ", 100_001)
	send(gzipped(t, small), gzipped(t, small)).ok(nil)
	send(gzipped(t, large), large).ok(nil)
	send(small, small).ok(nil) // the header is wrong

	send(gzipped(t, small), large).problem(401, "unauthorized")
	send(gzipped(t, bomb), bomb).problem(413, "too-large")

	require.Equal(t, []string{small, large, small}, s.stored(func(e event.Event) string { return string(e.Data) }))
	requests, reserved := s.deps.Ingest.Webhooks.Load()
	require.Zero(t, int64(requests)+reserved)
}

func TestAProbeGetsSuccessOnlyWhereWebhooksAreTaken(t *testing.T) {
	s, _, _ := guarded(t)
	s.Put(orders())
	require.Equal(t, s.get("/v1/channels/none/inbound").problem(404, "no-such-channel"), s.get(inboundPath).problem(404, "no-such-channel"))
	s.putInbound(orders(), spec.Inbound{Scheme: spec.SchemeGitHub}, "secret")
	require.NotContains(t, s.get(inboundPath+"?challenge=echo").ok(nil).body, "echo")
	s.call("HEAD", inboundPath, "").ok(nil)
}
