package fsm

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"io"
	"iter"
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
	"penstock/fsm/internal/wire"
)

// tryToSnapshot returns as much of a snapshot as was written, and the first error.
func tryToSnapshot(m *Machine) ([]byte, error) {
	snapshot, err := m.Snapshot()
	if err != nil {
		return nil, err
	}
	defer snapshot.Close()

	var stream bytes.Buffer
	_, err = snapshot.WriteTo(&stream)
	return stream.Bytes(), err
}

// damageStore flips a bit in the row of a channel's spec, and lets a snapshot find it.
func damageStore(t *testing.T, m *Machine, store *memStore) {
	require.NoError(t, m.Checkpoint())
	store.rows[m.mu.order[0].rowSpec][0] ^= 1

	_, err := tryToSnapshot(m)
	require.ErrorIs(t, err, ErrDamaged)
}

// The store has no checksums, and may change under a running machine. A snapshot must not pass that on.
func TestASnapshotNeverCopiesADamagedCheckpoint(t *testing.T) {
	for name, damage := range map[string]func(rows map[string][]byte, key string){
		"a flipped bit":    func(rows map[string][]byte, key string) { rows[key][0] ^= 1 },
		"a missing row":    func(rows map[string][]byte, key string) { delete(rows, key) },
		"another key":      func(rows map[string][]byte, key string) { rows[key+"x"] = rows[key]; delete(rows, key) },
		"an unknown table": func(rows map[string][]byte, key string) { rows["\xc8key"] = []byte{1} },
		"a later level":    func(rows map[string][]byte, key string) { rows[rowFeature] = wire.AppendUint(nil, FeatureLevel+1) },
	} {
		t.Run(name, func(t *testing.T) {
			r := newHarness(t)
			c := r.putChannel(channelOf("c", singlesEmitter("e")))
			require.NoError(t, r.m.Checkpoint())
			damage(r.store.rows, rowKey(tableChannel, c.Index))
			r.send("c", "a")

			stream, err := tryToSnapshot(r.m)
			require.ErrorIs(t, err, ErrDamaged)
			require.ErrorIs(t, VerifySnapshot(bytes.NewReader(stream)), ErrSnapshot, "nobody accepts what was written")

			// The machine keeps running, but saves nothing.
			r.send("c", "b")
			require.True(t, IsPostponed(r.m.Checkpoint()))
			_, err = tryToSnapshot(r.m)
			require.ErrorIs(t, err, ErrDamaged)
			require.EqualValues(t, 1, r.m.DamagedCheckpoints())

			// The state in memory is sound, so the next start and the next snapshot work after a rewrite.
			require.NoError(t, r.m.RewriteCheckpoint())
			require.NoError(t, r.m.CheckpointDamage())
			loaded, err := Open(r.store, Config{})
			require.NoError(t, err)
			require.Equal(t, dumpOf(t, r.m), dumpOf(t, loaded))
			require.Equal(t, dumpOf(t, r.m), dumpOf(t, installSnapshot(t, r.m)))
		})
	}
}

// faultyStore lets a test change what a view shows, and act during a rewrite.
type faultyStore struct {
	*memStore
	view       func(*memStore) View
	afterRow   func()
	rewriteErr error
}

func (s *faultyStore) View() (View, error) {
	if s.view != nil {
		return s.view(s.memStore), nil
	}
	return s.memStore.View()
}

func (s *faultyStore) Rewrite(rows iter.Seq[Row], finish func() ([]byte, []Row, error)) error {
	if s.rewriteErr != nil {
		_, _, _ = finish() // the disk may fill up at the very end
		return s.rewriteErr
	}

	return s.memStore.Rewrite(func(yield func(Row) bool) {
		for row := range rows {
			if !yield(row) {
				return
			}
			if s.afterRow != nil {
				s.afterRow()
			}
		}
	}, finish)
}

func withFaultyStore(t *testing.T, cfg Config) (*harness, *faultyStore) {
	store := &faultyStore{memStore: newMemStore()}
	m, err := Open(store, cfg)
	require.NoError(t, err)

	r := &harness{t: t, m: m, store: store.memStore, term: 1, stamp: 1_000 * second}
	r.putChannel(channelOf("c", singlesEmitter("e")))
	r.putChannel(channelOf("d"))
	return r, store
}

// swappedView shows the last two rows in the wrong order.
type swappedView struct{ *memStore }

func (v swappedView) Rows(f func(Row) error) error {
	keys := slices.Sorted(maps.Keys(v.rows))
	slices.Reverse(keys[len(keys)-2:])
	for _, key := range keys {
		if err := f(Row{Table: key[0], Key: []byte(key[1:]), Value: v.rows[key]}); err != nil {
			return err
		}
	}
	return nil
}

func TestASnapshotNoticesDamageThatLeavesTheRowsAlone(t *testing.T) {
	for name, view := range map[string]func(*memStore) View{
		"rows that can't be read": func(s *memStore) View { return &brokenStore{memStore: s, broken: "Rows"} },
		"rows in the wrong order": func(s *memStore) View { return swappedView{s} },
		"another index in the head": func(s *memStore) View {
			head := bytes.Clone(s.head)
			head[1] ^= 1
			return &memStore{head: head, rows: s.rows}
		},
	} {
		t.Run(name, func(t *testing.T) {
			r, store := withFaultyStore(t, Config{})
			store.view = view

			_, err := tryToSnapshot(r.m)
			require.ErrorIs(t, err, ErrDamaged)
			require.NoError(t, r.m.Err())
		})
	}
}

func TestASnapshotThatCannotBeWrittenDoesNotBlameTheCheckpoint(t *testing.T) {
	r, _ := withFaultyStore(t, Config{})
	snapshot, err := r.m.Snapshot()
	require.NoError(t, err)
	defer snapshot.Close()

	reader, writer := io.Pipe()
	require.NoError(t, reader.Close())
	_, err = snapshot.WriteTo(writer)

	require.ErrorIs(t, err, io.ErrClosedPipe)
	require.Zero(t, r.m.DamagedCheckpoints())
}

// The world applies entries and reads the state on the goroutine of the rewrite, so this test hangs if either has to wait.
func TestARewriteIncludesWhatIsAppliedWhileItRuns(t *testing.T) {
	for seed := range uint64(3) {
		w := newWorld(t, seed)
		w.each = func(uint64, uint64, []byte, [][]byte) {}
		store := &faultyStore{memStore: w.m.store.(*memStore)}
		w.m.store = store
		w.run(100)
		require.Error(t, w.m.noteDamage(errDisk))

		store.afterRow = func() { w.runSteps(1) }
		require.NoError(t, w.m.RewriteCheckpoint())

		loaded, err := Open(store.memStore, Config{})
		require.NoError(t, err, "seed %d", seed)
		require.Equal(t, dumpOf(t, w.m), dumpOf(t, loaded), "seed %d", seed)
	}
}

func TestARewriteWithoutSpaceIsMadeLater(t *testing.T) {
	r, store := withFaultyStore(t, Config{DirtyBytes: 1})
	damageStore(t, r.m, store.memStore)

	// Apply wants a checkpoint after every entry, and continues without one.
	store.rewriteErr = ErrNoSpace
	r.send("c", "a")
	r.apply(command.ChannelDelete{Name: "d"})
	require.ErrorIs(t, r.m.RewriteCheckpoint(), ErrNoSpace)
	r.send("c", "b")
	require.ErrorIs(t, r.m.CheckpointDamage(), ErrDamaged)

	store.rewriteErr = nil
	require.NoError(t, r.m.RewriteCheckpoint())
	loaded, err := Open(store, Config{})
	require.NoError(t, err)
	require.Equal(t, dumpOf(t, r.m), dumpOf(t, loaded))
}

func TestARewriteThatTheDiskFailsIsFatal(t *testing.T) {
	r, store := withFaultyStore(t, Config{})
	damageStore(t, r.m, store.memStore)

	store.rewriteErr = errDisk
	err := r.m.RewriteCheckpoint()

	require.False(t, IsPostponed(err))
	require.ErrorIs(t, r.m.Err(), errDisk)
}

func TestARewriteNeverSavesAHalfAppliedEntry(t *testing.T) {
	r, store := withFaultyStore(t, Config{})
	damageStore(t, r.m, store.memStore)
	before := store.head

	store.afterRow = func() {
		entry := command.AppendEntry(nil, r.stamp+second, [][]byte{command.Encode(command.ChannelDelete{Name: "d"}), {255}})
		_, err := r.m.Apply(r.index+1, r.term, entry)
		require.Error(t, err)
	}

	require.Error(t, r.m.RewriteCheckpoint())
	require.Equal(t, before, store.head)
}

func TestARestoreEndsTheDamage(t *testing.T) {
	r, store := withFaultyStore(t, Config{})
	sound := snapshotOf(t, r.m)
	damageStore(t, r.m, store.memStore)

	require.NoError(t, r.m.Restore(bytes.NewReader(sound)))
	require.Equal(t, sound, snapshotOf(t, r.m))
}

// streamOf encodes the content of a store as a snapshot with valid checksums, whatever its rows are.
func streamOf(t *testing.T, store *memStore) []byte {
	var stream bytes.Buffer
	w := &snapshotWriter{w: bufio.NewWriter(&stream)}
	w.write(binary.LittleEndian.AppendUint32([]byte(snapshotMagic), snapshotVersion))
	w.block(store.head, 0)

	require.NoError(t, store.Rows(func(r Row) error {
		w.block(wire.AppendBytes(wire.AppendBytes([]byte{r.Table}, r.Key), r.Value), 0)
		return nil
	}))
	w.block(binary.LittleEndian.AppendUint64(nil, uint64(len(store.rows))), ^uint32(0))
	require.NoError(t, w.w.Flush())
	return stream.Bytes()
}

func TestVerifySnapshotFindsAFlippedBitInAnyRow(t *testing.T) {
	r, _, _ := withReplayJob(t)
	require.NoError(t, r.m.Checkpoint())
	require.NoError(t, VerifySnapshot(bytes.NewReader(streamOf(t, r.store))))

	for key, value := range r.store.rows {
		value[len(value)-1] ^= 2
		stream := streamOf(t, r.store)
		value[len(value)-1] ^= 2

		require.ErrorIs(t, VerifySnapshot(bytes.NewReader(stream)), ErrSnapshot, "row %x", key)
		_, err := InspectSnapshot(bytes.NewReader(stream))
		require.ErrorIs(t, err, ErrSnapshot, "row %x", key)
	}
}

func TestVerifySnapshotDoesNotCallALaterVersionDamaged(t *testing.T) {
	r := newHarness(t)
	r.m.mu.feature = FeatureLevel + 1
	r.m.mu.markDirty(rowFeature)
	require.NoError(t, r.m.Checkpoint())
	r.store.rows["\xc8key"] = []byte("a row of a new table")

	err := VerifySnapshot(bytes.NewReader(streamOf(t, r.store)))
	require.ErrorIs(t, err, command.ErrUnknown)
	require.NotErrorIs(t, err, ErrSnapshot)

	r.store.head[0] = headVersion + 1
	err = VerifySnapshot(bytes.NewReader(streamOf(t, r.store)))
	require.ErrorAs(t, err, new(*ErrTooNew))
	require.NotErrorIs(t, err, ErrSnapshot)
}

// With a higher index, the machine would skip entries. With a lower one, it would apply them twice.
func TestALoadFindsAFlippedBitAnywhereInTheHead(t *testing.T) {
	r, _, _ := withReplayJob(t)
	require.NoError(t, r.m.Checkpoint())

	for bit := range 8 * len(r.store.head) {
		r.store.head[bit/8] ^= 1 << (bit % 8)
		_, err := Open(r.store, Config{})
		r.store.head[bit/8] ^= 1 << (bit % 8)

		require.Error(t, err, "bit %d", bit)
	}
}

// A rule that forgets markDirty leaves a stale hash, which would fail every snapshot until the node restarts.
func TestARewriteRenewsTheHashOfARowThatChangedUnmarked(t *testing.T) {
	r, store := withFaultyStore(t, Config{})
	damageStore(t, r.m, store.memStore)
	r.m.mu.created++

	require.NoError(t, r.m.RewriteCheckpoint())

	_, err := tryToSnapshot(r.m)
	require.NoError(t, err)
}

func TestDamageInAReplacedStoreDoesNotStopCheckpoints(t *testing.T) {
	r, store := withFaultyStore(t, Config{})
	sound := snapshotOf(t, r.m)
	store.rows[r.m.mu.order[0].rowSpec][0] ^= 1
	snapshot, err := r.m.Snapshot()
	require.NoError(t, err)
	defer snapshot.Close()

	require.NoError(t, r.m.Restore(bytes.NewReader(sound)))
	_, err = snapshot.WriteTo(io.Discard)

	require.ErrorIs(t, err, ErrDamaged)
	require.NoError(t, r.m.Checkpoint())
	require.EqualValues(t, 1, r.m.DamagedCheckpoints(), "the disk is suspect all the same")
}
