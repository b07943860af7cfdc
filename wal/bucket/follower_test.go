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

func TestAClaimFencesAWholeWindowAfterTheLastObjectOfTheFormerActiveNode(t *testing.T) {
	for late := 1; late <= 2*window; late++ { // so many objects land just before the claim's fence of the same number
		simulate(t, func(t *testing.T, o *objects) {
			a, b := newActiveNode(t, o), newProcess(t, o)
			require.NoError(t, a.Release(t.Context()))
			landed := 0
			b.store.set(func(method, key string) fault {
				if number := uint64(window + 1 + landed); landed < late && method == methodPut && key == logKey(number) {
					landed++
					entry := Entry{Index: uint64(landed), Term: 1, Data: []byte("late")}
					o.data[key] = segment{cluster: a.claimed.ClusterID, epoch: 1, number: number, entries: []Entry{entry}}.encode()
				}
				return healthy(method, key)
			})
			require.NoError(t, b.takeOver(t.Context()))
			require.Len(t, b.entries, late, "the former active node may have acknowledged them")
			require.Len(t, o.keys(logPrefix), window+late+window)
		})
	}
}

func TestAFollowerRejectsALogThatContradictsItself(t *testing.T) {
	last := logKey(window + 3)
	change := func(f func(*segment)) func(*objects, *Head, *process) {
		return func(o *objects, _ *Head, _ *process) {
			s, _ := decodeSegment("", o.data[last])
			f(&s)
			o.data[last] = s.encode()
		}
	}
	for _, c := range []struct {
		want   string
		damage func(*objects, *Head, *process)
	}{
		{"holds object 9", change(func(s *segment) { s.number = 9 })},
		{"of cluster 07", change(func(s *segment) { s.cluster = uuid.UUID{7} })},
		{"begins with entry 4, want 3", change(func(s *segment) { s.entries[0].Index++ })},
		{"was the head rolled back", change(func(s *segment) { s.epoch = 3 })},
		{"but had reached 4", func(_ *objects, h *Head, _ *process) { h.Durable.Index++ }},
		{"now belongs to cluster", func(_ *objects, h *Head, _ *process) { h.ClusterID[0]++ }},
		{"entries 1 to 1 are missing", func(_ *objects, h *Head, _ *process) { h.Collected = Mark{window + 1, 1} }},
		{"applied it with term 5", func(_ *objects, _ *Head, p *process) { p.entries = []Entry{{Index: 1, Term: 5}} }},
		{catalogPrefix + "c", func(o *objects, h *Head, _ *process) {
			h.Catalog, h.Collected, o.data[catalogPrefix+"c"] = catalogPrefix+"c", h.Durable, frame(catalogMagic, []byte("{"))
		}},
	} {
		simulate(t, func(t *testing.T, o *objects) {
			a, b := newActiveNode(t, o), newProcess(t, o)
			a.write(3)
			require.NoError(t, a.Release(t.Context()))
			h, err := a.bucket.Head(t.Context())
			require.NoError(t, err)
			c.damage(o, &h, b)
			o.data[headKey] = encodeJSON(headMagic, h)
			err = b.takeOver(t.Context())
			require.ErrorIs(t, err, ErrDamaged, c.want)
			require.ErrorContains(t, err, c.want)
		})
	}
}

func TestACollectionDuringAReadIsNotDamage(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a, b := newActiveNode(t, o), newProcess(t, o)
		a.write(3)
		time.Sleep(2 * heartbeatInterval)
		b.store.set(only(methodGet, logPrefix, fault{rejection: err503}))
		done := make(chan error)
		go func() { _, err := b.follower.CatchUp(t.Context()); done <- err }()
		time.Sleep(time.Second)
		require.NoError(t, a.collect(t.Context(), 0))
		b.store.set(healthy)
		require.NoError(t, <-done)
		require.Equal(t, a.entries, b.entries)
	})
}

func TestAFollowerDownloadsOnlyWhatItLacks(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		a, b := newActiveNode(t, o), newProcess(t, o)
		gets := func() int {
			b.store.takeCount()
			_, err := b.follower.CatchUp(t.Context())
			require.NoError(t, err)
			require.Equal(t, a.entries, b.entries)
			return b.store.takeCount()[methodGet]
		}
		a.write(3)
		require.NoError(t, a.collect(t.Context(), 0))
		b.entries = slices.Clone(a.entries) // as after a restart
		require.Equal(t, 1, gets(), "the head")
		a.write(2)
		time.Sleep(2 * heartbeatInterval)
		require.Equal(t, 1+2, gets())
		require.Equal(t, 1, gets())
	})
}

type brokenReplica struct{ Replica }

func (brokenReplica) Append([]Entry) error              { return errDisk }
func (brokenReplica) Restore(Snapshot, io.Reader) error { return errDisk }

func TestAFollowerWhoseDiskFailsClaimsNothingAndSkipsNothing(t *testing.T) {
	for _, base := range []int{-1, 0, 3} { // log objects, a pack, a snapshot
		simulate(t, func(t *testing.T, o *objects) {
			a, b := newActiveNode(t, o), newProcess(t, o)
			if a.write(3); base >= 0 {
				require.NoError(t, a.collect(t.Context(), uint64(base)))
			}
			require.NoError(t, a.Release(t.Context()))
			before, working := maps.Clone(o.data), b.follower.replica
			b.follower.replica = brokenReplica{working}
			require.ErrorIs(t, b.takeOver(t.Context()), errDisk)
			require.Equal(t, before, o.data)
			b.follower.replica = working
			require.NoError(t, b.takeOver(t.Context()))
			require.Equal(t, a.entries, b.entries)
		})
	}
}

func TestAnInterruptedFollowerDoesNotTakeThatForTheEndOfTheLog(t *testing.T) {
	for _, prefix := range []string{headKey, catalogPrefix, snapshotPrefix, packPrefix, logPrefix} {
		simulate(t, func(t *testing.T, o *objects) {
			a, b := newActiveNode(t, o), newProcess(t, o)
			a.write(3)
			require.NoError(t, a.collect(t.Context(), 1))
			a.write(2 * logObjectsAhead)
			require.NoError(t, a.Release(t.Context()))
			b.store.set(only(methodGet, prefix, fault{rejection: err503}))
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			_, err := b.follower.CatchUp(ctx)
			require.ErrorIs(t, err, context.DeadlineExceeded, prefix)
		})
	}
}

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
		require.Equal(t, []any{"a", uint64(1)}, []any{seen.ActiveNode.Node, seen.Epoch})
		require.Equal(t, []any{"b", uint64(2)}, []any{w.Claimed().ActiveNode.Node, w.Claimed().Epoch})
		require.InDelta(t, takeOverAfter, w.LeaseRemaining(), float64(time.Second))
	})
}

func TestAClaimThatCannotWriteItsFencesGetsNoWriter(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		b := newProcess(t, o)
		b.store.set(func(method, key string) fault {
			if method == methodPut && key == logKey(2) {
				o.data[key] = []byte("not a log object")
			}
			return healthy(method, key)
		})
		require.ErrorIs(t, b.takeOver(t.Context()), ErrDamaged)
	})
}

func TestAnActiveNodeConfirmsNothingUnderAnyOtherHead(t *testing.T) {
	for name, change := range map[string]func(*Head){
		"a later epoch":    func(h *Head) { h.Epoch++ },
		"an earlier epoch": func(h *Head) { h.Epoch-- },
		"another cluster":  func(h *Head) { h.ClusterID[0]++ },
	} {
		simulate(t, func(t *testing.T, o *objects) {
			a := newActiveNode(t, o)
			require.NoError(t, a.Confirm(t.Context()))
			h := a.Claimed()
			change(&h)
			o.mu.Lock()
			o.data[headKey] = encodeJSON(headMagic, h)
			o.mu.Unlock()
			require.ErrorIs(t, a.Confirm(t.Context()), ErrFenced, name)
			require.ErrorIs(t, a.Append(Entry{Index: 1}), ErrFenced, name)
		})
	}
}

// A standby may see a head as soon as it is sent, however late the response comes.
func TestAnActiveNodeCountsItsBucketLeaseFromBeforeItSentTheHead(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		const slow = firstTimeout / 2
		a := newProcess(t, o)
		a.store.set(only(methodPut, headKey, fault{delay: slow}))
		require.NoError(t, a.takeOver(t.Context()))
		require.LessOrEqual(t, a.LeaseRemaining(), takeOverAfter-slow)
		require.NoError(t, a.changeHead(func(*Head) {}))
		require.Equal(t, takeOverAfter-slow, a.LeaseRemaining())
	})
}
