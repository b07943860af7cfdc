package backup

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
	"penstock/node/storage/backup/archive"
)

// withOrders returns a node with one channel, whose emitters have these names.
func withOrders(t *testing.T, emitters ...string) *testbed.Bed {
	b := testbed.New(t)
	c := spec.Channel{Name: "orders", Semantics: spec.AtLeastOnce, Order: spec.OrderNone}
	for _, name := range emitters {
		c.Emitters = append(c.Emitters, spec.Emitter{Name: name, Kind: spec.KindStdout})
	}
	b.Put(c)
	return b
}

func TestRestoreTakesEmittersFromTheirOwnersAndLeavesTheirPausesAlone(t *testing.T) {
	b := withOrders(t, "running", "paused")
	b.Own(b.Emitter("orders", "running"), "old")
	paused := b.Own(b.Emitter("orders", "paused"), "old")
	b.Commit(command.EmitterPause{EmitterRef: paused.EmitterRef, Paused: true})

	_, err := b.Machine.Apply(b.Applied()+1, 1, FirstEntry(b.Machine, "new", archive.Header{}, RestoreOptions{Actor: "ops"}))
	require.NoError(t, err)

	require.False(t, b.Emitter("orders", "running").OwnPause)
	require.True(t, b.Emitter("orders", "paused").OwnPause)
	for _, e := range b.Machine.Emitters() {
		require.Equal(t, "new", e.Owner)
	}

	record := b.Machine.Audit(fsm.AuditQuery{Action: "cluster.restore"})[0]
	require.Equal(t, "ops", record.Actor)
	require.Equal(t, fsm.AuditSuccess, record.Result)
}

// backupOf returns a backup of the node, and the entries in it.
func backupOf(t *testing.T, b *testbed.Bed) (*archive.Reader, []*raft.Log) {
	h := archive.Header{Base: archive.MinBase, BaseTerm: 1}
	h.Index, h.Term = b.Machine.Applied()
	_, h.StateHash, _ = b.Machine.StateHash()

	snapshot, err := b.Machine.Snapshot()
	require.NoError(t, err)
	var state, out bytes.Buffer
	_, err = snapshot.WriteTo(&state)
	require.NoError(t, errors.Join(err, snapshot.Close()))

	var entries []*raft.Log
	require.NoError(t, archive.Write(&out, h, &state, func(index uint64) (archive.Entry, error) {
		e := new(raft.Log)
		entries = append(entries, e)
		err := b.Log.GetLog(index, e)
		return EntryOf(*e), err
	}))

	r, err := archive.NewReader(&out)
	require.NoError(t, err)
	return r, entries
}

// loadedLog records what Load writes.
type loadedLog struct {
	base, baseTerm uint64
	entries        []*raft.Log
	batches        []int // their lengths
	failure        error // of each write
}

func (l *loadedLog) Reset(index, term uint64) error {
	l.base = index
	l.baseTerm = term
	return nil
}

func (l *loadedLog) StoreLogs(batch []*raft.Log) error {
	l.entries = append(l.entries, batch...)
	l.batches = append(l.batches, len(batch))
	return l.failure
}

func TestLoadWritesEachEntryOnceInBatchesOfLimitedSize(t *testing.T) {
	for name, c := range map[string]struct {
		entries, eventBytes int
		want                []int
	}{
		"a short log":    {3, 1, []int{3}},
		"exactly full":   {loadEntries, 1, []int{loadEntries}},
		"one entry more": {loadEntries + 1, 1, []int{loadEntries, 1}},
		"large entries":  {8, loadBytes / 4, []int{5, 3}},
	} {
		t.Run(name, func(t *testing.T) {
			e := testbed.Event("")
			e.DataKind = event.DataBinary
			e.Data = make([]byte, c.eventBytes)
			_, _ = rand.NewChaCha8([32]byte{}).Read(e.Data) // so that it does not compress

			b := withOrders(t, "out")
			b.NewTerm()
			request := b.RequestOf("orders", e)
			for range c.entries - 1 {
				b.Commit(request)
			}
			r, entries := backupOf(t, b)

			machine, log := testbed.New(t).Machine, &loadedLog{}
			summary, err := Load(r, machine, log)
			require.NoError(t, err)

			require.Equal(t, c.want, log.batches)
			require.EqualValues(t, archive.MinBase, log.base)
			require.EqualValues(t, 1, log.baseTerm)
			require.True(t, slices.EqualFunc(entries, log.entries, func(x, y *raft.Log) bool {
				return x.Index == y.Index && x.Term == y.Term && x.Type == y.Type && bytes.Equal(x.Data, y.Data)
			}))
			_, hash, _ := machine.StateHash()
			require.Equal(t, summary.StateHash, hash)
		})
	}
}

func TestLoadFailsIfTheLogCannotBeWritten(t *testing.T) {
	b := withOrders(t, "out")
	b.Send("orders", "a")
	r, _ := backupOf(t, b)

	_, err := Load(r, testbed.New(t).Machine, &loadedLog{failure: os.ErrPermission})
	require.ErrorIs(t, err, os.ErrPermission)
}

func TestLoadAndVerifyRejectAPieceOfTheLog(t *testing.T) {
	piece, err := os.ReadFile("chain/testdata/format/log.last")
	require.NoError(t, err)

	_, err = Verify(bytes.NewReader(piece))
	require.ErrorIs(t, err, errLogOnly)

	r, err := archive.NewReader(bytes.NewReader(piece))
	require.NoError(t, err)
	_, err = Load(r, testbed.New(t).Machine, &loadedLog{})
	require.ErrorIs(t, err, errLogOnly)
}

func TestRestoreContinuesTheClustersTimeAfterACorrectionOfTheCalendar(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := withOrders(t, "out")
		time.Sleep(time.Until(b.Now().Add(5 * time.Hour)))
		b.Commit(command.Calendar{Stamp: b.Now().UnixNano(), Wall: time.Now().UnixNano()})
		time.Sleep(time.Minute)

		data := FirstEntry(b.Machine, "new", archive.Header{}, RestoreOptions{})
		entry, err := command.DecodeEntry(data)
		require.NoError(t, err)
		require.WithinDuration(t, b.Now().Add(time.Minute), time.Unix(0, entry.Stamp), time.Second, "delays and leases would end early")
	})
}

func TestARestoredClusterStartsAtTheSecondOccurrenceOfARepeatedTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := withOrders(t, "out")
		time.Sleep(time.Until(b.Now().Add(-5 * time.Hour)))
		b.Commit(command.Calendar{Stamp: b.Now().UnixNano(), Wall: time.Now().UnixNano()})
		time.Sleep(time.Minute)

		data := FirstEntry(b.Machine, "new", archive.Header{}, RestoreOptions{})
		entry, err := command.DecodeEntry(data)
		require.NoError(t, err)
		require.WithinDuration(t, b.Now().Add(time.Minute), time.Unix(0, entry.Stamp), time.Second)
	})
}
