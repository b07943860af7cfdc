package pending

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/cluster/peer"
	"penstock/emit"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/node/internal/testbed"
	"penstock/node/storage/logread"
)

const (
	listRequests, listEach = 50, 100
	listTimeout            = 4 * time.Second
)

// listBed has reminders whose times are scattered over the log. Their owner is n2, which behaves like release 0.3.0.
type listBed struct {
	bed
	batches []emit.DelayedBatch // in the order of the list
}

func newListBed(t *testing.T) *listBed {
	b := &listBed{bed: newBed(t)}
	for request := range listRequests {
		ids := make([]string, listEach)
		for i := range ids {
			ids[i] = fmt.Sprint(request*listEach + i + 1)
		}
		b.Send("c", ids...)
	}

	for rank, i := range rand.New(rand.NewPCG(1, 1)).Perm(listRequests * listEach) {
		b.batches = append(b.batches, emit.DelayedBatch{Due: int64(rank + 1), First: uint64(i + 1), Last: uint64(i + 1)})
	}

	b.Own(*b.emitter(), "n2")
	b.OnCall = func(_ string, body []byte) ([]byte, error) {
		var q struct {
			Ref   delivery.EmitterRef
			After emit.DelayedBatch
			Limit int
		}
		if err := peer.DecodeRequest(body, &q); err != nil {
			return nil, err
		}

		rest := slices.DeleteFunc(slices.Clone(b.batches), func(d emit.DelayedBatch) bool { return d.Compare(q.After) <= 0 })
		return json.Marshal(rest[:min(len(rest), q.Limit, 1001)])
	}
	return b
}

// allIDs returns the events' ids in the order of the list.
func (b *listBed) allIDs() (ids []string) {
	for _, batch := range b.batches {
		ids = append(ids, fmt.Sprint(batch.First))
	}
	return ids
}

func (b *listBed) page(s *Service, q Query) (ids []string, next *Query) {
	ctx, cancel := context.WithTimeout(b.T.Context(), listTimeout)
	defer cancel()

	page, err := s.List(ctx, []fsm.EmitterInfo{*b.emitter()}, q)
	require.NoError(b.T, err)
	for _, d := range page.Events {
		ids = append(ids, d.EventID)
	}
	return ids, page.Next
}

// list sends the requests for a whole list to some nodes in turn, and counts the passes over the log.
func (b *listBed) list(q Query, nodes ...*Service) (all []string, passes float64) {
	log := b.Log.(*testbed.MemLog)
	before := log.Reads()

	for i, next := 0, &q; next != nil; i++ {
		var ids []string
		ids, next = b.page(nodes[i%len(nodes)], *next)
		all = append(all, ids...)
	}
	return all, float64(log.Reads()-before) / listRequests
}

// node returns another service, whose cache holds a few requests. A pass over the log takes it the given time.
func (b *listBed) node(pass time.Duration) *Service {
	deps := b.service.deps
	deps.Reader = logread.New(slowLog{b.Log, pass / listRequests}, b.Machine, 128<<10)
	return New(deps)
}

type slowLog struct {
	logread.Log
	delay time.Duration
}

func (l slowLog) GetLog(index uint64, out *raft.Log) error {
	time.Sleep(l.delay)
	return l.Log.GetLog(index, out)
}

func TestAListIsCompleteIfItsOwnerReturnsFewerBatchesThanItIsAskedFor(t *testing.T) {
	b := newListBed(t)
	got, _ := b.list(Query{Limit: MaxPage}, b.node(0))
	require.Equal(t, b.allIDs(), got)
}

func TestThePagesOfAListShareTheirPassesOverTheLog(t *testing.T) {
	b := newListBed(t)
	got, passes := b.list(Query{Limit: 100}, b.node(0))
	require.Equal(t, b.allIDs(), got)
	require.Less(t, passes, 5.0)
}

func TestAPassOverTheLogGoesOnInTheNextRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newListBed(t)
		last := b.allIDs()[len(b.batches)-1]

		got, passes := b.list(Query{Limit: 100, Selection: Selection{EventID: last}}, b.node(3*listTimeout))
		require.Equal(t, []string{last}, got)
		require.Less(t, passes, 3.0)
	})
}

func TestAListIsCompleteIfItsRequestsGoToDifferentNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newListBed(t)
		got, _ := b.list(Query{Limit: 300}, b.node(3*listTimeout), b.node(listTimeout), b.node(0))
		require.Equal(t, b.allIDs(), got)
	})
}

func TestAPageFromAKeptWindowCanBeRepeatedAndLeavesOutCancelledEvents(t *testing.T) {
	const limit = 10
	b := newListBed(t)
	node, want := b.node(0), b.allIDs()

	_, second := b.page(node, Query{Limit: limit})
	got, third := b.page(node, *second)
	again, _ := b.page(node, *second)
	require.Equal(t, want[limit:2*limit], got)
	require.Equal(t, got, again)

	seq := b.batches[2*limit].First
	require.Equal(t, command.OK, b.Report(*b.emitter(), command.Outcome{First: seq, Last: seq, Kind: delivery.Delivered}))
	got, _ = b.page(node, *third)
	require.Equal(t, want[2*limit+1:3*limit+1], got)

	other := *third
	other.Scope, other.Selection = "another type", Selection{Type: "none"}
	got, _ = b.page(node, other)
	require.Empty(t, got)
}

// A filter leaves such gaps in its emitter's batches.
func TestAShortPageIsFollowedByAFullOneIfMostEventsOfABatchAreResolved(t *testing.T) {
	const limit, batchSpan = 10, 10
	b := newListBed(t)

	b.batches = nil
	for first := uint64(1); first < 100*batchSpan; first += batchSpan {
		last := first + batchSpan - 1
		b.batches = append(b.batches, emit.DelayedBatch{Due: int64(first), First: first, Last: last})
		require.Equal(t, command.OK, b.Report(*b.emitter(), command.Outcome{First: first + 1, Last: last, Kind: delivery.Delivered}))
	}

	node := b.node(0)
	short, next := b.page(node, Query{Limit: limit})
	full, _ := b.page(node, *next)
	require.Equal(t, b.allIDs()[:1], short)
	require.Equal(t, b.allIDs()[1:1+limit], full)
}

func TestAListWhoseWindowsAreLostDoesNotReadMoreForEachPage(t *testing.T) {
	b := newListBed(t)
	log := b.Log.(*testbed.MemLog)

	next := &Query{Limit: 1}
	for _, want := range b.allIDs()[:5] {
		before := log.Reads()

		var got []string
		got, next = b.page(b.node(0), *next)
		require.Equal(t, []string{want}, got)
		require.Less(t, int(log.Reads()-before), listRequests/2)
	}
}
