package pending

import (
	"context"
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/cluster/peer"
	"penstock/emit"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
	"penstock/node/storage/logread"
)

// bed has one emitter on n1, whose events are due an hour after their commit. It never runs.
type bed struct {
	*testbed.Bed
	service *Service
}

func newBed(t *testing.T) bed {
	b := testbed.New(t)
	b.Put(spec.Channel{
		Name:      "c",
		Semantics: spec.AtLeastOnce,
		Order:     spec.OrderNone,
		Emitters:  []spec.Emitter{{Name: "e", Kind: spec.KindStdout, Delay: spec.Duration(time.Hour), Batch: spec.Batch{Events: 1}}},
	})
	b.Own(b.Emitter("c", "e"), "n1")

	return bed{
		Bed: b,
		service: New(Deps{
			NodeID:   "n1",
			Name:     "n1",
			Machine:  b.Machine,
			Reader:   logread.New(b.Log, b.Machine, 1), // Without a cache, every read counts.
			Cluster:  b,
			Control:  func(delivery.EmitterRef) *emit.Control { return nil },
			Outdated: func(*fsm.EmitterInfo) bool { return false },
			Logger:   slog.New(slog.DiscardHandler),
		}),
	}
}

func (b bed) emitter() *fsm.EmitterInfo { return new(b.Emitter("c", "e")) }

func (b bed) cancel(id string) Result {
	result, err := b.service.CancelEvent(b.T.Context(), b.emitter(), testbed.Event(id).Source, id)
	require.NoError(b.T, err)
	return result
}

// fill sends events with the ids "request/ordinal", and indexes them.
func (b bed) fill(requests, each int) {
	for request := range requests {
		ids := make([]string, each)
		for i := range ids {
			ids[i] = fmt.Sprint(request, "/", i)
		}
		b.Send("c", ids...)
	}
	b.index()
}

func (b bed) index() {
	for behind := true; behind; {
		var err error
		behind, err = b.service.updateIndexes(b.T.Context())
		require.NoError(b.T, err)
	}
}

func TestACancellationByIDReadsOnlyItsOwnEvent(t *testing.T) {
	b := newBed(t)
	b.fill(100, 10)

	log := b.Log.(*testbed.MemLog)
	before := log.Reads()
	require.Equal(t, Result{Cancelled: 1}, b.cancel("0/3"))
	require.Equal(t, Result{}, b.cancel("unknown"))
	require.Equal(t, 1, log.Reads()-before)
}

func TestACancellationIsNotConfirmedIfItsCommitWasSlow(t *testing.T) {
	b := newBed(t)
	b.Send("c", "a")
	b.AfterPropose = func([]byte) error {
		b.Advance(time.Hour - time.Second)
		return nil
	}

	require.Equal(t, Result{TooLate: 1}, b.cancel("a"), "the owner may have read the event by now")
}

// A producer takes "not pending" to mean that its request has done nothing, and so does the audit trail.
func TestACancellationThatMayHaveSucceededIsNotReportedAsNotPending(t *testing.T) {
	for name, loseResponse := range map[string]func(bed){
		"of the leader": func(b bed) {
			b.AfterPropose = func([]byte) error { return peer.ErrConnClosed }
		},
		"of the owner": func(b bed) {
			b.service.deps.Cluster = &lossyCluster{Cluster: b.Bed}
		},
	} {
		t.Run("after a lost response "+name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newBed(t)
				b.Send("c", "a")
				loseResponse(b)

				_, err := b.service.CancelEvent(t.Context(), b.emitter(), testbed.Event("a").Source, "a")
				require.ErrorIs(t, err, errUnconfirmed)
				require.Zero(t, b.emitter().Pending)
				require.Equal(t, Result{}, b.cancel("a"), "the producer's next request gets a status")
			})
		})
	}
}

func TestACancellationThatMayHaveSucceededIsNotReportedAsForbidden(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBed(t)
		b.Send("c", "a")
		b.service.deps.Cluster = &lossyCluster{Cluster: b.Bed, laterErr: peer.ErrForbidden}

		_, err := b.service.CancelEvent(t.Context(), b.emitter(), testbed.Event("a").Source, "a")
		require.ErrorIs(t, err, errUnconfirmed)
		require.NotErrorIs(t, err, peer.ErrForbidden)

		_, err = b.service.CancelEvent(t.Context(), b.emitter(), testbed.Event("a").Source, "a")
		require.ErrorIs(t, err, peer.ErrForbidden)
	})
}

func TestACancellationThatAnIncompleteLookupInterruptsIsNotReportedAsNotPending(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBed(t)
		b.fill(2, ownIndexed/2)

		// The index has no room for the last event until the cancellation has been committed.
		b.service.indexes.entries.Store(maxIndexedOnNode)
		b.Send("c", "last")
		b.AfterPropose = func([]byte) error {
			b.service.indexes.entries.Store(ownIndexed)
			return nil
		}

		_, err := b.service.CancelEvent(t.Context(), b.emitter(), testbed.Event("0/0").Source, "0/0")
		require.ErrorIs(t, err, errUnconfirmed)
		require.EqualValues(t, ownIndexed, b.emitter().Pending)
	})
}

// lossyCluster loses the response to its first call. Later calls fail with laterErr, if that is set.
type lossyCluster struct {
	Cluster
	laterErr error
	hasLost  bool
}

func (c *lossyCluster) Call(ctx context.Context, node, method string, body []byte) ([]byte, error) {
	if c.hasLost && c.laterErr != nil {
		return nil, &peer.CallError{Node: node, Method: method, Remote: true, Err: c.laterErr}
	}

	response, err := c.Cluster.Call(ctx, node, method, body)
	if c.hasLost {
		return response, err
	}

	c.hasLost = true
	return nil, &peer.CallError{Node: node, Method: method, Started: true, Err: peer.ErrConnClosed}
}

func TestACancellationIsConfirmedByItsRetryIfTheFirstProposalWasLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBed(t)
		b.Send("c", "a")
		b.BeforePropose = func(context.Context, []byte) error {
			b.BeforePropose = nil
			return peer.ErrConnClosed
		}

		require.Equal(t, Result{Cancelled: 1}, b.cancel("a"))
	})
}

func TestAnEventThatBecomesDueDuringTheCommitDoesNotSaveTheOthers(t *testing.T) {
	b := newBed(t)
	b.Send("c", "nearly due")
	b.Advance(time.Hour - 5*time.Second)
	b.Send("c", "far")
	b.BeforePropose = func(context.Context, []byte) error {
		b.Advance(4 * time.Second)
		return nil
	}

	result, err := b.service.CancelSelected(t.Context(), b.emitter(), Bulk{Last: 2})
	require.NoError(t, err)
	require.Equal(t, Result{Cancelled: 1, TooLate: 1}, result.Result)
}

func TestAnEventCannotBeCancelledWhileAnOperatorSendsIt(t *testing.T) {
	b := newBed(t)
	b.Send("c", "a", "b")

	// Two operators ask at once, and the first one hears that the second has ended the delay.
	batch := ID{Ref: b.emitter().EmitterRef, Seq: 1}
	b.service.early.begin(batch, b.service.logKnowsAttempt)
	b.service.early.begin(batch, b.service.logKnowsAttempt)
	b.service.early.end(batch, false)
	require.Equal(t, Result{TooLate: 1}, b.cancel("a"))
	b.service.early.end(batch, true)

	require.Equal(t, Result{TooLate: 1}, b.cancel("a"))
	require.Equal(t, Result{Cancelled: 1}, b.cancel("b"))
}

func TestABulkCancellationCoversMoreEventsThanOneCommand(t *testing.T) {
	const each = cancelChunk/2 + 1
	b := newBed(t)
	b.fill(2, each)

	var cancelled uint64
	for step := (Bulk{Last: 2 * each}); step.First <= step.Last; {
		result, err := b.service.CancelSelected(t.Context(), b.emitter(), step)
		require.NoError(t, err)
		cancelled += result.Cancelled
		step.First = result.Next
	}
	require.EqualValues(t, 2*each, cancelled)
	require.Zero(t, b.emitter().Pending)
}

func TestTheIndexForgetsResolvedEventsAndEmittersOfOtherNodes(t *testing.T) {
	b := newBed(t)
	b.fill(3, 1000)
	require.EqualValues(t, 3000, b.service.indexes.entries.Load())

	// The oldest event stays pending, as a reminder for next month does.
	b.Report(*b.emitter(), command.Outcome{First: 2, Last: 2999, Kind: delivery.Delivered})
	b.index()
	require.EqualValues(t, 2, b.service.indexes.entries.Load())
	require.Equal(t, Result{Cancelled: 1}, b.cancel("2/999"))

	b.Own(*b.emitter(), "n2")
	b.index()
	require.Zero(t, b.service.indexes.entries.Load())
	require.Empty(t, b.service.indexes.byEmitter)
}

func TestACancellationWorksWhileOtherEmittersFillTheIndexOfTheNode(t *testing.T) {
	b := newBed(t)
	b.service.indexes.entries.Store(maxIndexedOnNode)
	b.Send("c", "a")

	require.Equal(t, Result{Cancelled: 1}, b.cancel("a"))
}

func TestARequestToSendEarlyWaitsForASlowCancellationOnlyUntilItsDeadline(t *testing.T) {
	b := newBed(t)
	b.Send("c", "a")

	var duringCommit emit.ReplayStatus
	b.AfterPropose = func([]byte) error {
		b.service.deps.Current = func(context.Context, delivery.EmitterRef) (*emit.Control, error) { return emit.NewControl(), nil }

		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		duringCommit, _ = b.service.sendHere(ctx, ID{Ref: b.emitter().EmitterRef, Seq: 1})
		return nil
	}

	require.Equal(t, Result{Cancelled: 1}, b.cancel("a"))
	require.Equal(t, emit.ReplayNotSent, duringCommit.State)
	require.Contains(t, duringCommit.Detail, "wait for a cancellation")
}

func TestANewOwnerThatRunsOutOfTimeDoesNotCallAnUnreadEventAbsent(t *testing.T) {
	b := newBed(t)
	b.Send("c", "read", "unread")

	_, err := b.service.lookUp(outOfTime{t.Context()}, b.emitter(), testbed.Event("unread").Source, "unread")
	require.Error(t, err)
}

// outOfTime is a context that has no time left, but has not ended yet.
type outOfTime struct{ context.Context }

func (outOfTime) Deadline() (time.Time, bool) { return time.Now(), true }

func TestAWalkOverPendingEventsStopsAtAPlaceholder(t *testing.T) {
	b := newBed(t)
	b.Send("c", "a")
	b.EraseInLog(b.Send("c", "b").Index)

	var ids []string
	next, err := b.service.visitPending(t.Context(), b.emitter(), 1, 2, func(d *emit.Delivery) bool {
		ids = append(ids, d.Event.ID)
		return true
	})
	require.ErrorAs(t, err, new(*logread.ErasedError))
	require.EqualValues(t, 2, next)
	require.Equal(t, []string{"a"}, ids)
}
