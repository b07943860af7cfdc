package dlq

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/delivery"
	"penstock/internal/vfs/memfs"
)

// inBatchOf returns a parked record with two responses, of which one has "<later>".
func inBatchOf(events int) Record {
	r := record(1)
	r.State, r.BatchEvents = Parked, events
	return r
}

func TestResponsesToALargerBatchLeaveEveryFile(t *testing.T) {
	fsys := memfs.New()
	v := open(t, fsys)
	require.NoError(t, v.Append(t.Context(), []Record{inBatchOf(3)}))
	noted := Change{ID: record(1).ID, Attempt: new(attemptAfter(time.Hour, 400, "<later> again")), BatchEvents: 3}
	require.NoError(t, v.NoteReplays(t.Context(), []Change{noted}))
	require.NoError(t, v.SaveReplays())

	require.NoError(t, v.ShrinkBatches(t.Context(), []Change{{ID: record(1).ID, BatchEvents: 2}}))
	require.NotContains(t, readFile(t, fsys, sealedName(1)), "<later>")
	require.False(t, v.hasNoted)

	// A failure that is noted late doesn't bring its response back.
	noted.Attempt = new(attemptAfter(2*time.Hour, 400, "about all three"))
	rest := Change{ID: record(1).ID, Attempt: new(attemptAfter(3*time.Hour, 400, "about the rest")), BatchEvents: 2}
	require.NoError(t, v.NoteReplays(t.Context(), []Change{noted, rest}))
	_, responses := responsesIn(t, v, record(1).ID)
	require.Equal(t, []string{"", "", "", "", "about the rest"}, responses)
}

func TestResponsesToALargerBatchLeaveAFullVolumeToo(t *testing.T) {
	v := open(t, memfs.New())
	require.NoError(t, v.Append(t.Context(), []Record{inBatchOf(3)}))
	v.cfg.MaxBytes = 1

	require.NoError(t, v.ShrinkBatches(t.Context(), []Change{{ID: record(1).ID, BatchEvents: 2}}))
	_, responses := responsesIn(t, v, record(1).ID)
	require.Equal(t, []string{"", ""}, responses)
}

func TestAMergeKeepsOnlyTheResponsesToTheSmallerBatch(t *testing.T) {
	whole, rest := inBatchOf(3), inBatchOf(2)
	rest.Attempts = []delivery.Attempt{attemptAfter(time.Hour, 400, "about the rest")}

	for _, r := range []Record{merged(whole, rest), merged(rest, whole)} {
		var responses []string
		for _, a := range r.Attempts {
			responses = append(responses, a.Body.For(true))
		}
		require.Equal(t, []string{"", "", "about the rest"}, responses)
		require.Equal(t, 2, r.BatchEvents)
	}
	require.Equal(t, inBatchOf(3), whole)
}
