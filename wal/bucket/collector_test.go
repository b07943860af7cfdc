package bucket

import (
	"context"
	"testing"
	"testing/iotest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
)

func TestASlowLogEndsUpInOnePack(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a := newActiveNode(t, o)
		for range 5 {
			a.write(50)
			require.NoError(t, a.collect(t.Context(), 0))
		}
		b := newProcess(t, o)
		b.store.takeCount()
		_, err := b.follower.CatchUp(t.Context())
		require.NoError(t, err)
		require.Equal(t, a.entries, b.entries)
		require.Equal(t, map[string]int{methodGet: 3}, b.store.takeCount(), "head, catalog and pack")
	})
}

func TestFullPacksGoWhenTheBaseHasPassedThem(t *testing.T) {
	systems.Only(t)
	simulate(t, func(t *testing.T, o *objects) {
		a := newActiveNode(t, o)
		for range 5 {
			require.NoError(t, a.WaitDurable(a.add(partBytes/2), nil))
		}
		require.NoError(t, a.collect(t.Context(), 0))
		require.Len(t, o.keys(packPrefix), 3)
		require.NoError(t, a.collect(t.Context(), 3))
		require.Len(t, o.keys(packPrefix), 2, "the second pack still has entry 4")
		require.Len(t, o.keys(snapshotPrefix), 3)
		a.Close()
		require.Equal(t, a.entries, newActiveNode(t, o).entries)
	})
}

func TestAFollowerRestoresOnlyIfItIsBehindTheBase(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a, b := newActiveNode(t, o), newProcess(t, o)
		for _, step := range []struct{ base, restores int }{{0, 0}, {10, 0}, {21, 1}, {5, 1}} {
			a.write(10)
			require.NoError(t, a.collect(t.Context(), uint64(step.base)))
			_, err := b.follower.CatchUp(t.Context())
			require.NoError(t, err)
			require.Equal(t, a.entries, b.entries)
			require.Equal(t, step.restores, b.restores)
		}
	})
}

func TestAFencedActiveNodeDeletesNothing(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a := newActiveNode(t, o)
		a.write(3)
		a.store.set(only(methodPut, headKey, fault{rejection: err503}))
		newActiveNode(t, o)
		before := o.keys("")
		time.AfterFunc(time.Minute, func() { a.store.set(healthy) })
		require.ErrorIs(t, a.collect(t.Context(), 3), ErrFenced)
		require.Subset(t, o.keys(""), before)
	})
}

func TestALateSweepSparesTheObjectsOfSuccessorsAndOfOthers(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		o.data["log/1"], o.data["pack/notes.txt"] = make([]byte, 100), make([]byte, 100)
		a := newActiveNode(t, o)
		a.write(3)
		require.NoError(t, a.bucket.PutAudit(t.Context(), 19, []byte("{}\n")))
		require.NoError(t, a.collect(t.Context(), 1))
		a.Close()
		b := newActiveNode(t, o)
		b.write(3)
		require.NoError(t, b.collect(t.Context(), 2))
		before := o.keys("")
		require.NoError(t, a.collector.Sweep(t.Context()))
		require.Equal(t, before, o.keys(""))
		require.Subset(t, before, []string{"log/1", "pack/notes.txt"})
		last, err := b.bucket.LastAudit(t.Context())
		require.NoError(t, err)
		require.EqualValues(t, 19, last)
	})
}

func TestAnImportedLogIsTakenOverAtOnceAndReplacesNoOther(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a, empty := newActiveNode(t, o), &objects{data: map[string][]byte{}}
		a.write(5)
		b, err := Open(t.Context(), empty.connect(), NewMetrics(nil), quiet)
		require.NoError(t, err)
		head, broken := Head{ClusterID: [16]byte{9}, Epoch: 7}, a.source(2)
		broken.Entry = func(uint64) (Entry, error) { return Entry{}, errDisk }
		require.ErrorIs(t, b.Import(t.Context(), head, broken), errDisk)
		_, err = b.Head(t.Context())
		require.ErrorIs(t, err, ErrNotFound, "an interrupted import leaves no log")

		require.NoError(t, b.Import(t.Context(), head, a.source(2)))
		require.ErrorIs(t, b.Import(t.Context(), head, a.source(2)), ErrFenced)
		began := time.Now()
		c := newActiveNode(t, empty)
		require.Less(t, time.Since(began), time.Second)
		require.Equal(t, a.entries, c.entries)
		require.EqualValues(t, 8, c.Claimed().Epoch)
		require.Equal(t, Snapshot{Index: 5, Base: 2, BaseTerm: 1}, c.collector.Snapshot())
		require.Equal(t, Mark{Index: 5}, c.collector.Collected())
	})
}

func TestAFailedCollectionLeavesTheLogAsItWas(t *testing.T) {
	for _, failing := range []string{"state", "entry", snapshotPrefix, packPrefix, catalogPrefix} {
		simulate(t, func(t *testing.T, o *objects) {
			a := newActiveNode(t, o)
			a.write(3)
			src := a.source(1)
			switch failing {
			case "state":
				src.State = iotest.ErrReader(errDisk)
			case "entry":
				src.Entry = func(uint64) (Entry, error) { return Entry{}, errDisk }
			}
			a.store.set(only(methodPut, failing, fault{rejection: err503}))
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			require.Error(t, a.collector.Collect(ctx, a.Durable(), src), failing)
			require.Zero(t, a.collector.Collected())
			require.NoError(t, a.Release(t.Context()))
			require.Equal(t, a.entries, newActiveNode(t, o).entries)
		})
	}
}

func TestACollectionReadsOnlyEntriesThatTheLocalLogStillHas(t *testing.T) {
	for base, packs := range map[uint64]int{0: 1, 1: 2, 3: 2} {
		simulate(t, func(t *testing.T, o *objects) {
			a := newActiveNode(t, o)
			a.write(3)
			require.NoError(t, a.collect(t.Context(), 0))
			a.write(3)
			src := Source{
				Base: base,
				Entry: func(index uint64) (Entry, error) {
					require.Greater(t, index, base)
					return a.entries[index-1], nil
				},
			}
			require.NoError(t, a.collector.Collect(t.Context(), a.Durable(), src))
			written := o.keys(packPrefix)
			require.Len(t, written, packs)
			require.NoError(t, a.collector.Collect(t.Context(), a.Durable(), src))
			require.Equal(t, written, o.keys(packPrefix), "without new entries, no pack is written")
			require.NoError(t, a.collect(t.Context(), 6))
			require.Empty(t, o.keys(packPrefix), "the snapshot needs no entry")
		})
	}
}

func TestAuditRecordsAreStoredOnceAndTheNewestIsFoundOnAnyPage(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		o.data[auditPrefix+"notes"] = []byte("x")
		b := newProcess(t, o).follower.bucket
		for last := range uint64(50) {
			require.NoError(t, b.PutAudit(t.Context(), last, []byte("first")))
		}
		require.NoError(t, b.PutAudit(t.Context(), 0, []byte("second")))
		require.Equal(t, "first", string(o.data[o.keys(auditPrefix)[0]]))
		last, err := b.LastAudit(t.Context())
		require.NoError(t, err)
		require.EqualValues(t, 49, last)
	})
}

func TestTheBaseOfASnapshotNeverGoesDown(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a := newActiveNode(t, o)
		for _, base := range []uint64{3, 1} {
			a.write(3)
			require.NoError(t, a.collect(t.Context(), base))
		}
		require.Equal(t, Snapshot{Index: 6, Base: 3, BaseTerm: 1}, a.collector.Snapshot())
	})
}

func TestACollectionUpToAnOlderMarkKeepsEveryLaterObject(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a := newActiveNode(t, o)
		a.write(3)
		mark := a.Durable()
		a.write(2)
		require.NoError(t, a.collector.Collect(t.Context(), mark, a.source(2)))
		require.NotContains(t, o.keys(logPrefix), logKey(mark.Number))
		require.NoError(t, a.Release(t.Context()))
		require.Equal(t, a.entries, newActiveNode(t, o).entries)
	})
}

func TestNoPackKeepsAnEntryUpToTheBase(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a := newActiveNode(t, o)
		a.write(10)
		require.NoError(t, a.collect(t.Context(), 0))
		require.NoError(t, a.collect(t.Context(), 6))
		keys := o.keys(packPrefix)
		require.Len(t, keys, 1)
		data, _, err := o.connect().Get(t.Context(), keys[0], func() {})
		require.NoError(t, err)
		pack, err := decodeSegment(keys[0], data)
		require.NoError(t, err)
		require.Equal(t, a.entries[6:], pack.entries)
	})
}
