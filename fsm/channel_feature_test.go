package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
)

// An older node finds an unknown key malformed, so this one must do the same while older nodes may exist.
func TestWebhookTLSIsMalformedBelowItsFeatureLevel(t *testing.T) {
	for _, value := range []string{`{"ca":"${env:A}"}`, `{}`, `null`} {
		put := command.ChannelPut{Spec: []byte(`{"name":"c","emitters":[{"name":"e","kind":"webhook","webhook":{"tls":` + value + `}}]}`)}
		r := newHarness(t)
		r.apply(command.Feature{Level: FeatureWebhookSecrets - 1})
		require.Equal(t, command.Malformed, r.putWith(put).Status)
		r.apply(command.Feature{Level: FeatureWebhookSecrets})
		require.Equal(t, command.OK, r.putWith(put).Status)
	}
}
