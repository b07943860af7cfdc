package bucket

import (
	"context"
	"errors"
	"io"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/stretchr/testify/require"
)

var errDisk = errors.New("the disk failed")

// A writer may have window uploads in flight, so its successor occupies that many object names with empty objects
// (fences). If late uploads win some of the names, the successor adopts their entries and fences further on.
func TestAClaimFencesAWholeWindowAfterTheLastObjectOfTheFormerActiveNode(t *testing.T) {
	for late := 1; late <= 2*window; late++ {
		simulate(t, func(t *testing.T, o *objects) {
			active := newActiveNode(t, o)
			standby := newProcess(t, o)
			require.NoError(t, active.Release(t.Context()))

			// This many objects of the former active node each land just before the fence with the same number.
			landed := 0
			standby.store.set(func(method, key string) fault {
				number := uint64(window + 1 + landed)
				if landed < late && method == methodPut && key == logKey(number) {
					landed++
					entry := Entry{Index: uint64(landed), Term: 1, Data: []byte("late")}
					o.data[key] = segment{cluster: active.claimed.ClusterID, epoch: 1, number: number, entries: []Entry{entry}}.encode()
				}
				return healthy(method, key)
			})

			require.NoError(t, standby.takeOver(t.Context()))
			require.Len(t, standby.entries, late, "the former active node may have acknowledged them")
			require.Len(t, o.keys(logPrefix), window+late+window, "the first claim's fences, the late objects, and a full window of new fences")
		})
	}
}

// In each case the checksums are valid, but a log object, the head object and the follower's own entries do not agree.
// The take-over must fail and say why.
func TestAFollowerRejectsALogThatContradictsItself(t *testing.T) {
	// change rewrites the last log object, which holds entry 3, with a valid checksum.
	last := logKey(window + 3)
	change := func(f func(*segment)) func(*objects, *Head, *process) {
		return func(o *objects, _ *Head, _ *process) {
			s, _ := decodeSegment("", o.data[last])
			f(&s)
			o.data[last] = s.encode()
		}
	}

	for _, c := range []struct {
		want   string // part of the error
		damage func(*objects, *Head, *process)
	}{
		{"holds object 9", change(func(s *segment) { s.number = 9 })},
		{"of cluster 07", change(func(s *segment) { s.cluster = uuid.UUID{7} })},
		{"begins with entry 4, want 3", change(func(s *segment) { s.entries[0].Index++ })},
		{"was the head rolled back", change(func(s *segment) { s.epoch = 3 })},
		{"but had reached 4", func(_ *objects, h *Head, _ *process) { h.Durable.Index++ }},
		{"now belongs to cluster", func(_ *objects, h *Head, _ *process) { h.ClusterID[0]++ }},
		{"entries 1 to 1 are missing", func(_ *objects, h *Head, _ *process) { h.Collected = Mark{Number: window + 1, Index: 1} }},
		{"applied it with term 5", func(_ *objects, _ *Head, p *process) { p.entries = []Entry{{Index: 1, Term: 5}} }},
		{catalogPrefix + "c", func(o *objects, h *Head, _ *process) {
			// The head names a catalog that isn't valid JSON.
			h.Catalog = catalogPrefix + "c"
			h.Collected = h.Durable
			o.data[h.Catalog] = frame(catalogMagic, []byte("{"))
		}},
	} {
		simulate(t, func(t *testing.T, o *objects) {
			active := newActiveNode(t, o)
			standby := newProcess(t, o)
			active.writeEntries(3)
			require.NoError(t, active.Release(t.Context()))

			h, err := active.bucket.Head(t.Context())
			require.NoError(t, err)
			c.damage(o, &h, standby)
			o.data[headKey] = encodeJSON(headMagic, h)

			err = standby.takeOver(t.Context())
			require.ErrorIs(t, err, ErrDamaged, c.want)
			require.ErrorContains(t, err, c.want)
		})
	}
}

// The active node may compact (collect) log objects while a follower is fetching them. The follower must then read
// their replacement, rather than report them missing.
func TestACollectionDuringAReadIsNotDamage(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		active := newActiveNode(t, o)
		standby := newProcess(t, o)
		active.writeEntries(3)
		time.Sleep(2 * heartbeatInterval) // A heartbeat announces the entries.

		// The standby reads the head, and then keeps retrying the log objects.
		standby.store.set(unavailable(methodGet, logPrefix))
		done := make(chan error)
		go func() { _, err := standby.follower.CatchUp(t.Context()); done <- err }()
		time.Sleep(time.Second)

		// By the time it gets through, they have been replaced with a pack.
		require.NoError(t, active.collect(t.Context(), noSnapshot))
		standby.store.set(healthy)
		require.NoError(t, <-done)
		require.Equal(t, active.entries, standby.entries)
	})
}

func TestAFollowerDownloadsOnlyWhatItLacks(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		active := newActiveNode(t, o)
		standby := newProcess(t, o)

		// gets lets the standby catch up, and returns how many downloads that took.
		gets := func() int {
			standby.store.takeCount()
			_, err := standby.follower.CatchUp(t.Context())
			require.NoError(t, err)
			require.Equal(t, active.entries, standby.entries)
			return standby.store.takeCount()[methodGet]
		}

		active.writeEntries(3)
		require.NoError(t, active.collect(t.Context(), noSnapshot))
		standby.entries = slices.Clone(active.entries) // as after a restart
		require.Equal(t, 1, gets(), "the head")

		active.writeEntries(2)
		time.Sleep(2 * heartbeatInterval)
		require.Equal(t, 1+2, gets(), "the head and two log objects")
		require.Equal(t, 1, gets(), "only the head again")
	})
}

type brokenReplica struct{ Replica }

func (brokenReplica) Append([]Entry) error              { return errDisk }
func (brokenReplica) Restore(Snapshot, io.Reader) error { return errDisk }

// A standby that cannot store entries locally must not take over or change the bucket. Once its disk works, it gets
// every entry, whichever kind of object holds them.
func TestAFollowerWhoseDiskFailsClaimsNothingAndSkipsNothing(t *testing.T) {
	for _, entriesIn := range []string{"log objects", "a pack", "a snapshot"} {
		simulate(t, func(t *testing.T, o *objects) {
			active := newActiveNode(t, o)
			standby := newProcess(t, o)
			active.writeEntries(3)
			switch entriesIn {
			case "a pack":
				require.NoError(t, active.collect(t.Context(), noSnapshot))
			case "a snapshot":
				require.NoError(t, active.collect(t.Context(), snapshotUpTo(3)))
			}
			require.NoError(t, active.Release(t.Context()))
			before := maps.Clone(o.data)

			working := standby.follower.replica
			standby.follower.replica = brokenReplica{working}
			require.ErrorIs(t, standby.takeOver(t.Context()), errDisk)
			require.Equal(t, before, o.data)

			standby.follower.replica = working
			require.NoError(t, standby.takeOver(t.Context()))
			require.Equal(t, active.entries, standby.entries)
		})
	}
}

func TestAnInterruptedFollowerDoesNotTakeThatForTheEndOfTheLog(t *testing.T) {
	for _, prefix := range []string{headKey, catalogPrefix, snapshotPrefix, packPrefix, logPrefix} {
		simulate(t, func(t *testing.T, o *objects) {
			active := newActiveNode(t, o)
			standby := newProcess(t, o)

			// This leaves an object of every kind, and more log objects than a follower fetches ahead.
			active.writeEntries(3)
			require.NoError(t, active.collect(t.Context(), snapshotUpTo(1)))
			active.writeEntries(2 * logObjectsAhead)
			require.NoError(t, active.Release(t.Context()))

			standby.store.set(unavailable(methodGet, prefix))
			ctx := endingIn(t, time.Minute)
			_, err := standby.follower.CatchUp(ctx)
			require.ErrorIs(t, err, context.DeadlineExceeded, prefix)
		})
	}
}

// A standby reports which node holds the log, and takes over only after that node's lease has run out.
func TestAStandbyNamesTheActiveNodeAndWaitsOutItsBucketLease(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a, b := newProcess(t, o), newProcess(t, o)
		active, err := a.follower.TakeOver(t.Context(), Config{ActiveNode: ActiveNode{Node: "a"}, Now: activeNodeNow})
		require.NoError(t, err)
		time.AfterFunc(time.Minute, active.Close)

		var seen Head
		w, err := b.follower.TakeOver(t.Context(), Config{ActiveNode: ActiveNode{Node: "b"}, Now: activeNodeNow, Waiting: func(h Head) { seen = h }})
		require.NoError(t, err)
		defer w.Close()

		require.Negative(t, active.LeaseRemaining())
		require.Equal(t, "a", seen.ActiveNode.Node)
		require.EqualValues(t, 1, seen.Epoch)

		require.Equal(t, "b", w.Claimed().ActiveNode.Node)
		require.EqualValues(t, 2, w.Claimed().Epoch)
		require.InDelta(t, takeOverAfter, w.LeaseRemaining(), float64(time.Second))
	})
}

// A take-over must block the former writer by creating empty objects (fences) under its next names. It fails if one of
// those names holds garbage.
func TestAClaimThatCannotWriteItsFencesGetsNoWriter(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		standby := newProcess(t, o)

		// Garbage takes the place of the second fence just before it is written.
		standby.store.set(func(method, key string) fault {
			if method == methodPut && key == logKey(2) {
				o.data[key] = []byte("not a log object")
			}
			return healthy(method, key)
		})

		require.ErrorIs(t, standby.takeOver(t.Context()), ErrDamaged)
	})
}

// The head object names the cluster and the epoch of the log's writer. If Confirm finds any other values there, the
// writer stops for good.
func TestAnActiveNodeConfirmsNothingUnderAnyOtherHead(t *testing.T) {
	for name, change := range map[string]func(*Head){
		"a later epoch":    func(h *Head) { h.Epoch++ },
		"an earlier epoch": func(h *Head) { h.Epoch-- },
		"another cluster":  func(h *Head) { h.ClusterID[0]++ },
	} {
		simulate(t, func(t *testing.T, o *objects) {
			active := newActiveNode(t, o)
			require.NoError(t, active.Confirm(t.Context()))

			h := active.Claimed()
			change(&h)
			o.mu.Lock()
			o.data[headKey] = encodeJSON(headMagic, h)
			o.mu.Unlock()

			require.ErrorIs(t, active.Confirm(t.Context()), ErrFenced, name)
			require.ErrorIs(t, active.Append(Entry{Index: 1}), ErrFenced, name)
		})
	}
}

// Writing the head object renews the writer's lease. The lease counts from the request and not from the response,
// because a standby may see the write and start its own timer at once.
func TestAnActiveNodeCountsItsBucketLeaseFromBeforeItSentTheHead(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		const slow = firstTimeout / 2
		active := newProcess(t, o)
		active.store.set(only(methodPut, headKey, fault{delay: slow}))

		require.NoError(t, active.takeOver(t.Context()))
		require.LessOrEqual(t, active.LeaseRemaining(), takeOverAfter-slow)

		// The same holds for a heartbeat, which rewrites the head without a change.
		require.NoError(t, active.changeHead(func(*Head) {}))
		require.Equal(t, takeOverAfter-slow, active.LeaseRemaining())
	})
}

func TestAFollowerReadsTheLogAgainOnlyIfThatRidsItOfTheUnwantedEntries(t *testing.T) {
	for name, c := range map[string]struct {
		unwanted uint64
		released bool
		restores int
	}{
		"nothing is unwanted":          {},
		"the bucket has erased them":   {unwanted: 2, restores: 1},
		"the bucket still has one":     {unwanted: 3},
		"the standby has to take over": {unwanted: 2, released: true},
	} {
		simulate(t, func(t *testing.T, o *objects) {
			active := newActiveNode(t, o)
			standby := newProcess(t, o)
			active.writeEntries(5)
			time.Sleep(2 * heartbeatInterval) // A heartbeat announces the entries.
			_, err := standby.follower.CatchUp(t.Context())
			require.NoError(t, err)

			require.NoError(t, active.collect(t.Context(), snapshotUpTo(2)))
			if c.released {
				require.NoError(t, active.Release(t.Context()))
			}

			for range 3 {
				standby.follower.Shed(c.unwanted)
				_, err = standby.follower.CatchUp(t.Context())
				require.NoError(t, err, name)
				require.Equal(t, active.entries, standby.entries, name)
			}
			require.Equal(t, c.restores, standby.restores, name)
		})
	}
}

func TestAFollowerKeepsItsCopyIfTheBucketCouldNotReplaceIt(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		active := newActiveNode(t, o)
		standby := newProcess(t, o)
		active.writeEntries(5)
		time.Sleep(2 * heartbeatInterval) // A heartbeat announces the entries.
		_, err := standby.follower.CatchUp(t.Context())
		require.NoError(t, err)

		require.NoError(t, active.collect(t.Context(), snapshotUpTo(2)))
		pack := o.keys("pack/")[0]
		o.mu.Lock()
		o.data[pack] = []byte("damaged")
		o.mu.Unlock()

		standby.follower.Shed(2)
		_, err = standby.follower.CatchUp(t.Context())
		require.NoError(t, err)
		require.Equal(t, active.entries, standby.entries)
	})
}
