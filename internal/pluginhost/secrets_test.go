package pluginhost

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/spec"
	"penstock/plugin"
)

func TestSecretsAreHiddenWhenQuotedOrWhenOneBeginsWithAnother(t *testing.T) {
	secrets := secretValues{"${env:A}": "shop", "${env:B}": "shop-hunter2", "${env:C}": `hun"ter\2`}
	g := spec.Plugin{Config: spec.RawJSON(`{"a": "${env:A}", "b": "${env:B}", "c": "${env:C}"}`)}
	_, hide, err := configure(t.Context(), g, &plugin.Instance{}, secrets)
	require.NoError(t, err)
	for ref, value := range secrets {
		require.Equal(t, fmt.Sprintf("%s %[1]q", ref), hide.Scrub(fmt.Sprintf("%s %[1]q", value), maxText).For(true))
	}
}

func TestAPluginGetsTheInstanceRoleOnlyWithConsent(t *testing.T) {
	require.Contains(t, New(Config{}).environment(), "AWS_EC2_METADATA_DISABLED=true")
	t.Setenv("AWS_EC2_METADATA_DISABLED", "false")
	require.NotContains(t, New(Config{}).environment(), "AWS_EC2_METADATA_DISABLED=false")
	require.NotContains(t, New(Config{Env: []string{"AWS_*"}}).environment(), "AWS_EC2_METADATA_DISABLED=true")
}

func TestASecretOfSeveralLinesStaysOutOfTheLog(t *testing.T) {
	const key = "-----BEGIN PRIVATE KEY-----\r\nMC4CAQAwBQYDK2VwBCIEIHush\r\n-----END PRIVATE KEY-----\r\n"
	g := spec.Plugin{Config: spec.RawJSON(`{"key": "${env:KEY}"}`)}
	_, secrets, err := configure(t.Context(), g, &plugin.Instance{}, secretValues{"${env:KEY}": key})
	require.NoError(t, err)

	var log strings.Builder
	out := newOutput(&Process{secrets: secrets}, slog.New(slog.NewTextHandler(&log, nil)))
	_, err = fmt.Fprint(out.stream(out.log), "cannot parse "+key)
	require.NoError(t, err)

	require.Contains(t, log.String(), "cannot parse")
	require.NotContains(t, log.String(), "Hush")
}
