package api

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/testkit/bubble"
)

// inboundWith returns the spec of a channel that takes webhooks with one of these secrets in X-Key. more has further keys.
func inboundWith(secrets, more string) string {
	return fmt.Sprintf(`{"semantics":"at-least-once","order":"none"%s,
		"inbound":{"scheme":"shared-secret","secret_header":"X-Key","secrets":[%s],"query":["order"]}}`, more, secrets)
}

func (s *surface) currentStatus() (status apitype.Status) {
	time.Sleep(2 * time.Second) // the nodes' reports are cached
	s.get("/v1/status").ok(&status)
	return status
}

func TestInboundSecretsThatNoNodeCanUseAreRefusedAndReported(t *testing.T) {
	t.Setenv("TEST_RIGHT", "a secret that is long enough")
	const path, right, typo = "/v1/channels/orders", `"${env:TEST_RIGHT}"`, `"${env:TEST_RIHGT}"`

	bubble.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Commit(command.Feature{Level: 2})
		severity := func() string {
			for _, f := range s.currentStatus().Findings {
				if f.Kind == "secret-unusable" {
					require.Contains(t, f.Cause, "TEST_RIHGT")
					return f.Severity
				}
			}
			return ""
		}

		require.Contains(t, s.call("PUT", path, inboundWith(typo, "")).problem(409, "conflict").Detail, "TEST_RIHGT")
		s.call("PUT", path+"?dry_run=1", inboundWith(typo, "")).problem(409, "conflict")
		require.Equal(t, 201, s.call("PUT", path, inboundWith(right, "")).code)
		require.Empty(t, severity())

		s.call("PUT", path, inboundWith(right+","+typo, "")).ok(nil)
		require.Equal(t, apitype.Warning, severity())

		s.call("PUT", path, inboundWith(typo, "")).problem(409, "conflict")
		s.call("PUT", path, inboundWith(typo, `,"accept_warnings":["missing-secrets"]`)).ok(nil)
		require.Equal(t, apitype.Critical, severity())
		s.call("PUT", path, inboundWith(typo, `,"type":"other"`)).ok(nil) // the secrets are unchanged
	})
}

func TestOnlyNamedQueryParametersAreStoredAndTheOthersAreNamedInTheStatus(t *testing.T) {
	const secret = "a secret that is long enough"
	t.Setenv("TEST_RIGHT", secret)

	bubble.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Commit(command.Feature{Level: 2})
		require.Equal(t, 201, s.call("PUT", "/v1/channels/orders", inboundWith(`"${env:TEST_RIGHT}"`, "")).code)

		s.call("POST", inboundPath+"?stranger=1", `{}`, jsonType, "X-Key: wrong").problem(401, "unauthorized")
		s.call("POST", inboundPath+"?order=a;b&code=hidden&order=%zz&bare-token&%1b[2J=1", `{}`, jsonType, "X-Key: "+secret).ok(nil)

		query, _ := s.storedEvents()[0].Extension(event.ExtensionQuery)
		require.Equal(t, "order=a%3Bb&order=%25zz", query)
		require.Equal(t, []apitype.DroppedParameters{{Channel: "orders", Names: []string{"(other)", "code"}}}, s.currentStatus().DroppedParameters)

		for i := range 40 {
			s.call("POST", fmt.Sprintf("%s?p%d=1", inboundPath, i), `{}`, jsonType, "X-Key: "+secret).ok(nil)
		}
		require.Len(t, s.currentStatus().DroppedParameters[0].Names, 16)
	})
}
