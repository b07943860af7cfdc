package deadletter

import (
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"penstock/dlq"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/untrusted"
	"penstock/internal/vfs/errfs"
)

const storedResponse = "no such account"

// clusterlessRecord returns the record of an event as a volume from before 0.3.0 has it.
func (x *cut) clusterlessRecord(seq uint64) dlq.Record {
	r := x.record(seq)
	r.ID = fsm.ClusterlessLetterID(r.EmitterRef, r.Position)
	r.Attempts = []delivery.Attempt{{At: r.At, Status: 422, Body: untrusted.Stored([]byte(storedResponse))}}
	return r
}

// responses returns the destination's responses that the volume has under the present id of an event's dead letter.
func (v *keptVolume) responses(t *testing.T, seq uint64) (bodies []string) {
	r, found, err := v.keeper.Volume.Get(v.record(seq).ID)
	require.NoError(t, err)
	require.True(t, found, "event %d has no record", seq)
	require.Equal(t, v.all[seq-1].Event.Data, r.Event.Data)

	for _, a := range r.Attempts {
		bodies = append(bodies, string(a.Body.Bytes()))
	}
	return bodies
}

func TestARecordWithAClusterlessIDKeepsItsResponse(t *testing.T) {
	x := cutWithLetters(t) // The events 3 and 4 are open dead letters.
	v := newKeptVolume(t, x, dlq.Config{})
	require.NoError(t, v.keeper.Volume.Append(t.Context(), []dlq.Record{x.clusterlessRecord(3), x.clusterlessRecord(4)}))

	v.keeper.Upkeep(t.Context())

	require.Equal(t, []string{storedResponse}, v.responses(t, 3))
	require.Equal(t, []string{storedResponse}, v.responses(t, 4))
	require.Equal(t, []uint64{3, 4}, v.exported(t))
}

// After a restore, the same position may hold another event, for which the old response would be a false cause.
func TestAClusterlessRecordOfAnotherEventIsPrunedAndNotAdopted(t *testing.T) {
	x := cutWithLetters(t)
	v := newKeptVolume(t, x, dlq.Config{})
	foreign := x.clusterlessRecord(3)
	foreign.Event.Data = []byte(`"of another history"`)
	require.NoError(t, v.keeper.Volume.Append(t.Context(), []dlq.Record{foreign, x.clusterlessRecord(4)}))

	v.keeper.Upkeep(t.Context())

	require.Empty(t, v.responses(t, 3))
	require.Equal(t, []string{storedResponse}, v.responses(t, 4))
	require.False(t, v.keeper.Volume.Holds(foreign.ID))
}

// Meanwhile the keeper rebuilds the record from the log, and prunes the volume.
func TestAMigrationThatFailsLosesNoResponseAndIsRepeated(t *testing.T) {
	x := cutWithLetters(t)
	synctest.Test(t, func(t *testing.T) {
		v := newKeptVolume(t, x, dlq.Config{})
		old := x.clusterlessRecord(3)
		require.NoError(t, v.keeper.Volume.Append(t.Context(), []dlq.Record{old}))

		v.fsys.Set(errfs.OnNth(errfs.Write, "*.tmp", 1, syscall.EIO, nil))
		v.runFor(upkeepInterval)
		require.True(t, v.keeper.Volume.Holds(old.ID))
		require.Empty(t, v.responses(t, 3))

		v.runFor(rebuildInterval)
		require.Equal(t, []string{storedResponse}, v.responses(t, 3))
		require.ElementsMatch(t, []uint64{3, 4}, v.exported(t))
	})
}
