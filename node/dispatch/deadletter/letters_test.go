package deadletter

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/cluster/peer"
	"penstock/dlq"
	"penstock/emit"
	"penstock/emit/replay"
	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/audit"
	"penstock/node/internal/testbed"
	"penstock/node/storage/logread"
)

func sourceOn(w *testbed.Bed) *replaySource {
	return &replaySource{
		info:    w.Machine.Emitters()[0],
		nodeID:  "n1",
		machine: w.Machine,
		reader:  logread.New(w.Log, w.Machine, 1<<20),
		cluster: w,
		log:     slog.New(slog.DiscardHandler),
	}
}

func TestAnOwnerFindsOnlyTheLettersOfItsOwnEmitter(t *testing.T) {
	w := testbed.New(t)
	id := w.DeadLetters("n1", 1)[0]
	for _, other := range []func(*fsm.EmitterInfo){func(e *fsm.EmitterInfo) { e.EmitterIndex-- }, func(e *fsm.EmitterInfo) { e.ChannelIndex-- }} {
		l := sourceOn(w)
		other(&l.info)
		_, state, err := l.Find(t.Context(), id)
		require.NoError(t, err)
		require.Equal(t, delivery.LetterNotFound, state)
	}
}

func TestAClaimIsReleasedAsStaleOnlyWhenItsReplayIsKnownToBeOver(t *testing.T) {
	w := testbed.New(t)
	w.DeadLetters("n1", letterCount)
	l, claim, seqs := sourceOn(w), replay.Claim{ID: [16]byte{1}, Scheduled: true}, []uint64{1, letterCount}
	claimed := func() int {
		require.NoError(t, l.ReleaseStale(t.Context()))
		return w.Machine.LetterTotals()[0].Claimed
	}
	w.AfterPropose = func([]byte) error {
		w.AfterPropose = nil
		require.Equal(t, 2, claimed(), "the response is under way")
		return context.DeadlineExceeded
	}
	_, err := l.Claim(t.Context(), claim, seqs)
	require.Error(t, err)
	l.Over(replay.Claim{ID: [16]byte{1, 1}}, seqs)
	require.Equal(t, 2, claimed(), "another replay is over")

	l.Over(claim, seqs)
	w.ReadIndexError = errors.New("no leader")
	require.Error(t, l.ReleaseStale(t.Context()), "it may not see all claims")
	w.ReadIndexError, w.BeforePropose = nil, func(context.Context, []byte) error { return context.DeadlineExceeded }
	require.Error(t, l.ReleaseStale(t.Context()))
	w.BeforePropose = nil
	require.Zero(t, claimed())
}

// letterCount needs a second page.
const letterCount = pageSize + 1

func TestAManualClaimNeedsItsIntentAndItsEpoch(t *testing.T) {
	w := testbed.New(t)
	w.DeadLetters("n1", 1)
	l := sourceOn(w)
	_, err := l.Claim(t.Context(), replay.Claim{ID: [16]byte{1}}, []uint64{1})
	require.ErrorContains(t, err, "rejected")
	w.Own(l.info, "n1")
	_, err = l.Claim(t.Context(), replay.Claim{ID: [16]byte{1}, Scheduled: true}, []uint64{1})
	require.ErrorIs(t, err, emit.ErrStaleEpoch)
}

func TestALetterInAReplayIsNotDiscarded(t *testing.T) {
	w := testbed.New(t)
	ids, s := w.DeadLetters("n1", 3), newService(w)
	l := sourceOn(w)
	_, err := l.Claim(t.Context(), replay.Claim{ID: [16]byte{1}, Scheduled: true}, []uint64{2})
	require.NoError(t, err)
	intent := [16]byte{2}
	w.Commit(command.AuditIntent{ID: intent})
	got := s.discard(t.Context(), intent, l.info.EmitterRef, []string{ids[1], ids[0], ids[1]})
	require.Equal(t, discarded, got[ids[0]].State)
	require.Equal(t, emit.ReplayInProgress, got[ids[1]].State)
	require.Len(t, w.Machine.DeadLetters("", "", ""), 2)
}

func TestARebuiltRecordHasAllThatTheClusterKnows(t *testing.T) {
	ref, p, at := delivery.EmitterRef{ChannelIndex: 2, EmitterIndex: 4}, event.Position{Index: 7, Ordinal: 3}, time.Unix(0, 8).UTC()
	e := fsm.EmitterInfo{Owner: "n2", Epoch: 5, Spec: spec.Emitter{Retry: spec.Retry{TTL: 1, MaxAttempts: 2}, DeadLetter: spec.DeadLetter{MaxRetries: 3}}}

	got := recordOf(&fsm.FailedDelivery{
		ID:           "id",
		State:        fsm.StatePoison,
		At:           8,
		Channel:      "c",
		Emitter:      "e",
		EmitterRef:   ref,
		Seq:          9,
		Position:     p,
		BatchID:      "b",
		Node:         "n1",
		Epoch:        1,
		Class:        delivery.ClassAuth,
		Status:       401,
		Reason:       "no",
		Redeliveries: 2,
		Attempts:     6,
	}, e)

	require.Equal(t, dlq.Record{
		ID:              "id",
		State:           dlq.Poison,
		At:              at,
		Channel:         "c",
		Emitter:         "e",
		EmitterRef:      ref,
		Seq:             9,
		Position:        p,
		BatchID:         "b",
		Owner:           "n2",
		Epoch:           5,
		Class:           delivery.ClassAuth,
		Status:          401,
		Cause:           got.Cause,
		Reason:          "no",
		RedeliveryCount: 2,
		AttemptCount:    8, // with the replays
		LastFailedAt:    at,
		Limits:          delivery.Limits{TTL: 1, MaxAttempts: 2, MaxRetries: 3},
	}, got)
}

func TestTheOwnerGetsEachOptionOfAReplayAndNoOther(t *testing.T) {
	w := testbed.New(t)
	ids, s := w.DeadLetters("n2", 1), newService(w)

	for _, o := range []ReplayOptions{{}, {Force: true}, {DryRun: true}, {IgnoreFilter: true}} {
		var q request
		w.OnCall = func(_ string, body []byte) ([]byte, error) { return nil, json.Unmarshal(body, &q) }
		o.MayIgnoreFilter = func(string) error { return nil }

		a, err := s.Replay(t.Context(), audit.Action{Actor: "a"}, []string{ids[0], ids[0]}, o)
		require.NoError(t, err)

		require.Equal(t, ids, q.IDs)
		require.Equal(t, a.Intent[:], q.Intent)
		require.True(t, q.Force, "an id is enough to select poison")
		require.Equal(t, o.DryRun, q.DryRun)
		require.Equal(t, o.IgnoreFilter, q.IgnoreFilter)
	}
}

func TestIgnoringAFilterNeedsTheRightAlsoInADryRun(t *testing.T) {
	w := testbed.New(t)
	ids, s, denied := w.DeadLetters("n2", 1), newService(w), errors.New("denied")
	for _, dryRun := range []bool{false, true} {
		o := ReplayOptions{DryRun: dryRun, IgnoreFilter: true, MayIgnoreFilter: func(channel string) error { return map[string]error{"c": denied}[channel] }}
		a, err := s.Replay(t.Context(), audit.Action{Actor: "a"}, ids, o)
		require.ErrorIs(t, err, denied)
		require.Empty(t, a.Statuses)
	}
}

func TestAReplayCountsAsNotSentOnlyIfTheCallNeverStarted(t *testing.T) {
	w := testbed.New(t)
	for started, want := range map[bool]emit.ReplayState{false: emit.ReplayNotSent, true: emit.ReplayUnknown} {
		w.OnCall = func(string, []byte) ([]byte, error) {
			return nil, &peer.CallError{Started: started, Err: context.Canceled}
		}
		require.Equal(t, want, newService(w).askOwner(t.Context(), "n2", request{IDs: []string{"a"}})[0].State)
	}
}

func TestAPauseStopsTheReplaysOfItsEmitter(t *testing.T) {
	w := testbed.New(t)
	w.Put(spec.Channel{Name: "c", Semantics: spec.AtLeastOnce, Order: spec.OrderNone, Emitters: []spec.Emitter{{Name: "a", Kind: spec.KindStdout}, {Name: "b", Kind: spec.KindStdout}}})
	all := w.Machine.Emitters()
	for _, e := range all {
		gates := newService(w).gates(e)
		require.Empty(t, gates.Paused())
		w.Commit(command.EmitterPause{EmitterRef: e.EmitterRef, Paused: true})
		require.Contains(t, gates.Paused(), "the emitter "+e.Emitter+" is paused")
		w.Commit(command.EmitterPause{EmitterRef: e.EmitterRef})
	}
}

func TestAStuckBatchIsNotSentByADryRunOrToAnotherEmitter(t *testing.T) {
	w := testbed.New(t)
	w.Put(spec.Channel{Name: "c", Semantics: spec.AtLeastOnce, Order: spec.OrderTotal, Emitters: []spec.Emitter{{Name: "e", Kind: spec.KindStdout}}})
	e, head := w.Own(w.Emitter("c", "e"), "n1"), event.Position{Index: w.Send("c", "a").Index}
	w.Report(e, command.Outcome{First: 1, Last: 1, Kind: delivery.Failed, Attempts: 1, At: 1, Wait: command.Wait{Head: head}})

	for want, c := range map[emit.ReplayState]struct {
		ref delivery.EmitterRef
		q   request
	}{
		emit.ReplayWould:    {e.EmitterRef, request{DryRun: true}},
		emit.ReplayNotFound: {delivery.EmitterRef{ChannelIndex: e.ChannelIndex}, request{}},
	} {
		statuses := statusForAll([]string{w.Machine.DeadLetterID(e.EmitterRef, head)}, emit.ReplayNotFound, "")
		newService(w).retryStuck(t.Context(), &owned{cfg: emit.Config{EmitterRef: c.ref}}, c.q, statuses)

		require.Equal(t, want, statuses[0].State)
	}
}

func TestTheAuditTrailSaysSuccessOnlyIfEveryLetterIsClosed(t *testing.T) {
	for state, want := range map[emit.ReplayState]string{
		emit.ReplayResolved: fsm.AuditSuccess, emit.ReplayFiltered: fsm.AuditSuccess, discarded: fsm.AuditSuccess, emit.ReplayUnknown: fsm.AuditUnknown,
		emit.ReplayFailed: fsm.AuditFailure, emit.ReplayInProgress: fsm.AuditFailure, emit.ReplayForbidden: fsm.AuditFailure,
		emit.ReplayNotFound: fsm.AuditFailure, emit.ReplayNotSent: fsm.AuditFailure,
	} {
		var a Result
		got, _ := a.outcome(a.fill([]string{"a", "b"}, map[string]emit.ReplayStatus{"a": {ID: "a", State: emit.ReplayDelivered}, "b": {ID: "b", State: state}}))
		require.Equal(t, want, got, state)
	}
}
