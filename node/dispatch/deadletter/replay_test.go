package deadletter

import (
	"encoding/json"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit"
	"penstock/emit/replay"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/node/audit"
	"penstock/node/internal/testbed"
)

func TestAResponseOfAnOwnerThatDoesNotAddUpIsUnknown(t *testing.T) {
	w := testbed.New(t)
	ids := w.DeadLetters("n2", 2)
	s := newService(w)

	for name, response := range map[string]func(request) ([]byte, error){
		"none":    func(request) ([]byte, error) { return nil, errors.New("connection lost") },
		"garbage": func(request) ([]byte, error) { return []byte("{"), nil },
		"too few": func(q request) ([]byte, error) {
			return json.Marshal(statusForAll(q.IDs[:1], emit.ReplayDelivered, ""))
		},
		"no state": func(q request) ([]byte, error) { return json.Marshal(statusForAll(q.IDs, "", "")) },
		"another's": func(q request) ([]byte, error) {
			return json.Marshal(statusForAll([]string{"x", "y"}, emit.ReplayDelivered, ""))
		},
	} {
		w.OnCall = func(node string, body []byte) ([]byte, error) {
			require.Equal(t, "n2", node)
			var q request
			require.NoError(t, json.Unmarshal(body, &q))
			return response(q)
		}

		a, err := s.Replay(t.Context(), audit.Action{Actor: "a", Name: "dlq.replay"}, ids, ReplayOptions{})
		require.NoError(t, err, name)
		require.Equal(t, map[emit.ReplayState]int{emit.ReplayUnknown: 2}, a.Counts, name)
		rec, _ := w.Machine.AuditOf(a.Intent)
		require.Equal(t, fsm.AuditUnknown, rec.Result, name)
	}

	// A complete response is accepted. The repeated id counts twice, and "ff" is no dead letter.
	w.OnCall = func(_ string, body []byte) ([]byte, error) {
		var q request
		require.NoError(t, json.Unmarshal(body, &q))
		require.Positive(t, q.Within)
		return json.Marshal(statusForAll(q.IDs, emit.ReplayDelivered, ""))
	}

	a, err := s.Replay(t.Context(), audit.Action{Actor: "a"}, []string{ids[0], "ff", ids[0], ids[1]}, ReplayOptions{})
	require.NoError(t, err)
	require.Equal(t, map[emit.ReplayState]int{emit.ReplayDelivered: 3, emit.ReplayNotFound: 1}, a.Counts)
}

func TestStaleClaimsAreReleasedAndThoseUnderWayAreNot(t *testing.T) {
	w := testbed.New(t)
	w.DeadLetters("n1", 3)
	info := w.Machine.Emitters()[0]
	l := &replaySource{info: info, nodeID: "n1", machine: w.Machine, cluster: w, log: slog.New(slog.DiscardHandler)}
	before := &replaySource{info: info, nodeID: "n1", machine: w.Machine, cluster: w, log: l.log} // the process before
	old, mine, other := replay.Claim{ID: [16]byte{1}, Scheduled: true}, replay.Claim{ID: [16]byte{2}, Scheduled: true}, replay.Claim{ID: [16]byte{3}, Scheduled: true}

	_, err := before.Claim(t.Context(), old, []uint64{1})
	require.NoError(t, err)
	states, err := l.Claim(t.Context(), mine, []uint64{2})
	require.NoError(t, err)
	require.Equal(t, []delivery.LetterState{delivery.LetterOpen}, states)

	states, err = l.Claim(t.Context(), other, []uint64{1, 2})
	require.NoError(t, err)
	require.Equal(t, []delivery.LetterState{delivery.LetterInProgress, delivery.LetterInProgress}, states)
	require.NoError(t, l.Release(t.Context(), other, []uint64{1, 2}), "releasing an unheld claim does nothing")

	// Only the claim of the earlier process is stale.
	require.NoError(t, l.ReleaseStale(t.Context()))
	claimed := map[uint64]bool{}
	for _, d := range w.Machine.DeadLetters("", "", "") {
		claimed[d.Seq] = d.Claimed
	}
	require.Equal(t, map[uint64]bool{1: false, 2: true, 3: false}, claimed)

	require.NoError(t, l.Release(t.Context(), mine, []uint64{2}))
	states, err = l.Claim(t.Context(), other, []uint64{1, 2})
	require.NoError(t, err)
	require.Equal(t, []delivery.LetterState{delivery.LetterOpen, delivery.LetterOpen}, states)
}

// A pause stops every attempt, including a manual replay. A discard is not an attempt.
func TestAReplayOfAPausedEmitterIsForbiddenAndSaysWhy(t *testing.T) {
	w := testbed.New(t)
	ids := w.DeadLetters("n2", 2)
	s := newService(w)
	w.OnCall = func(string, []byte) ([]byte, error) {
		t.Fatal("the replay must not be dispatched")
		return nil, nil
	}

	e := w.Emitter("c", "e")
	w.Commit(command.EmitterPause{EmitterRef: e.EmitterRef, Paused: true})

	a, err := s.Replay(t.Context(), audit.Action{Actor: "a", Name: "dlq.replay"}, ids, ReplayOptions{})
	require.NoError(t, err)
	require.Equal(t, map[emit.ReplayState]int{emit.ReplayForbidden: 2}, a.Counts)
	require.Contains(t, a.Statuses[0].Detail, "paused")

	a, err = s.Discard(t.Context(), audit.Action{Actor: "a", Name: "dlq.discard", Reason: "r"}, ids[:1], false)
	require.NoError(t, err)
	require.Equal(t, map[emit.ReplayState]int{discarded: 1}, a.Counts)
}

func newService(b *testbed.Bed) *Service {
	log := slog.New(slog.DiscardHandler)
	return New(Deps{NodeID: "n1", Machine: b.Machine, Cluster: b, Audit: audit.New(b, b.Machine, 24*time.Hour, log), Logger: log})
}
