package backup

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/spec"
	"penstock/node/internal/testbed"
	"penstock/node/storage/backup/archive"
)

func TestRestorePausesSourcesAndCleansNothingUp(t *testing.T) {
	b := testbed.New(t)
	for _, name := range []string{"removed", "in"} {
		b.Put(spec.Channel{Name: "c", Semantics: spec.AtLeastOnce, Order: spec.OrderNone, Sources: []spec.Source{{Name: name, Plugin: spec.Plugin{Name: "p"}}}})
	}
	entry, paused := FirstEntry(b.Machine, archive.Header{}, RestoreOptions{})
	index, term := b.Machine.Applied()
	_, err := b.Machine.Apply(index+1, term, entry)
	require.NoError(t, err)
	require.Contains(t, paused, "c/in")
	require.Len(t, b.Machine.Sources(), 1)
	require.True(t, b.Machine.Sources()[0].Paused)
}
