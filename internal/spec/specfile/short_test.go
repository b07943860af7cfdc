package specfile

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/spec"
)

func TestAShortFileHasOnlyWhatDiffersFromTheDefaults(t *testing.T) {
	const file = `channels:
  - name: orders
    semantics: at-least-once
    order: none
    emitters:
      - name: billing
        kind: webhook
        dead_letter:
          max_retries: 0
        webhook:
          url: "https://billing.example/hook"
      - name: jobs
        kind: queue
        queue:
          name: jobs
`

	_, stored, err := ToJSON([]byte(file))
	require.NoError(t, err)
	short, err := FormatShort(stored)
	require.NoError(t, err)
	require.YAMLEq(t, file, string(short))
}

func TestAShortFileMeansTheSameChannel(t *testing.T) {
	// Without its key, batch.bytes would get the default of a batch of several events.
	c, err := spec.ParseJSON([]byte(`{"name":"c","semantics":"at-least-once","order":"none",
		"emitters":[{"name":"e","kind":"stdout","batch":{"events":10,"bytes":0,"linger":"1s"}}]}`))
	require.NoError(t, err)
	short, err := FormatShort(c.Canonical())
	require.NoError(t, err)
	again, err := spec.ParseYAML(short)
	require.NoError(t, err)
	require.Equal(t, c.Canonical(), again[0].Canonical())
}
