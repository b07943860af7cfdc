package config

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTheLinkToATraceMustLeadToAWebPageOfAFixedHost(t *testing.T) {
	load := func(template string) error {
		_, err := Load(write(t, good+fmt.Sprintf("console: {trace_url: %q}\n", template)), nil, nil)
		return err
	}
	require.NoError(t, load("https://jaeger.example/trace/{trace_id}"))
	require.NoError(t, load(`http://grafana.example/explore?left={"queries":[{"query":"{trace_id}"}]}`))
	for _, bad := range []string{"javascript:alert('{trace_id}')", "//x/{trace_id}", "https://{trace_id}.example/", "https://x/trace", "https://u:p@x/{trace_id}"} {
		require.ErrorContains(t, load(bad), "console.trace_url", bad)
	}
}
