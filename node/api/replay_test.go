package api

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/cluster"
	"penstock/fsm"
	"penstock/fsm/command"
)

func (s *surface) post(path, body string) (status int, response map[string]any) {
	a := s.call("POST", path, body)
	require.NoError(s.t, json.Unmarshal([]byte(a.body), &response), a.body)
	return a.code, response
}

// operatorActions returns the paths and bodies of actions that would change something.
func (s *surface) operatorActions() map[string]string {
	body := `{"ids":["` + s.DeadLetters("n2", 1)[0] + `"],"reason":"r"}`
	return map[string]string{"/v1/dlq/replay": body, "/v1/dlq/discard": body, "/v1/emitters/c/e/pause": ""}
}

func (s *surface) failProposals(outcome cluster.Outcome, reason cluster.Reason) {
	s.BeforePropose = func(context.Context, []byte) error { return &cluster.ProposeError{Outcome: outcome, Reason: reason} }
}

func TestActionOnAStoppingNodeReturnsShuttingDown(t *testing.T) {
	s := newSurface(t)
	s.failProposals(cluster.NotCommitted, cluster.ReasonShutdown)
	for path, body := range s.operatorActions() {
		for _, s.ReadIndexError = range []error{nil, cluster.ErrClosed} {
			s.call("POST", path, body).problem(503, "shutting-down")
		}
	}
}

func TestProblemOfAnActionSaysWhetherItWasCommitted(t *testing.T) {
	s := newSurface(t)
	for path, body := range s.operatorActions() {
		s.failProposals(cluster.NotCommitted, cluster.ReasonNoLeader)
		require.Equal(t, "no", s.call("POST", path, "{").problem(400, "bad-request").Committed)
		require.Equal(t, "no", s.call("POST", path, body).problem(503, "no-leader").Committed)
		s.failProposals(cluster.Unknown, cluster.ReasonNoLeader)
		require.Equal(t, "unknown", s.call("POST", path, body).problem(504, "unknown-outcome").Committed)
	}
}

func TestEveryActionHonoursTheClientsTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.BeforePropose = func(ctx context.Context, _ []byte) error { <-ctx.Done(); return ctx.Err() }
		for path, body := range s.operatorActions() {
			start := time.Now()
			s.call("POST", path+"?timeout=2s", body).problem(504, "unknown-outcome")
			require.Equal(t, 2*time.Second, time.Since(start), path)
		}
	})
}

func TestRejectedRequestsLeaveARejectionAndNothingElse(t *testing.T) { // P9
	s := newSurface(t)
	ids := s.DeadLetters("n1", 1)
	many, err := json.Marshal(make([]string, 51))
	require.NoError(t, err)
	for name, c := range map[string]struct {
		path, body string
		want       int
	}{
		"51 ids":         {"/v1/dlq/replay", `{"ids":` + string(many) + `}`, 400},
		"none":           {"/v1/dlq/replay", `{"ids":[]}`, 400},
		"all":            {"/v1/dlq/replay", `{"all":true}`, 400},
		"no JSON":        {"/v1/dlq/discard", `ids`, 400},
		"without reason": {"/v1/dlq/discard", `{"ids":["` + ids[0] + `"]}`, 400},
		"only spaces":    {"/v1/dlq/discard", `{"ids":["` + ids[0] + `"],"reason":" \t"}`, 400},
		"spaces for all": {"/v1/dlq/discard/selected", `{"channel":"c","emitter":"e","reason":" "}`, 400},
		"pause":          {"/v1/emitters/c/nobody/pause", ``, 404},
	} {
		before := len(s.Machine.Audit(fsm.AuditQuery{Limit: 1000}))
		code, out := s.post(c.path, c.body)
		require.Equal(t, c.want, code, "%s: %v", name, out)
		trail := s.Machine.Audit(fsm.AuditQuery{Limit: 1000})
		require.Len(t, trail, before+1, name)
		require.Equal(t, fsm.AuditRejected, trail[before].Result, name)
	}
	require.Len(t, s.Machine.DeadLetters("", "", ""), 1)
	require.False(t, s.Machine.Emitters()[0].Paused)
}

func TestADryRunOfADiscardByIDChangesNothing(t *testing.T) {
	s := newSurface(t)
	ids := s.DeadLetters("n1", 1)
	before := s.Applied()

	code, out := s.post("/v1/dlq/discard", `{"ids":["`+ids[0]+`"],"dry_run":true}`)
	require.Equal(t, 200, code, out)
	require.Equal(t, map[string]any{"would_discard": 1.0}, out["counts"])
	require.Equal(t, before, s.Applied())
}

func TestAnUnknownEmitterListsTheExistingOnes(t *testing.T) {
	s := newSurface(t)
	s.DeadLetters("n1", 1)
	code, p := s.post("/v1/emitters/c/nobody/pause", "")
	require.Equal(t, 404, code)
	require.Equal(t, `no such emitter "nobody": channel c has e`, p["detail"])
	code, p = s.post("/v1/emitters/none/e/pause", "")
	require.Equal(t, 404, code)
	require.Equal(t, "urn:penstock:problem:no-such-channel", p["type"])
	require.Equal(t, `there is no channel "none"`, p["detail"])
}

func TestWithoutACommittedIntentNothingIsDispatched(t *testing.T) { // P9
	s := newSurface(t)
	ids := s.DeadLetters("n2", 1)
	s.OnCall = func(string, []byte) ([]byte, error) {
		t.Error("the action was dispatched without a committed intent")
		return nil, errors.New("x")
	}
	s.BeforePropose = func(context.Context, []byte) error { return errors.New("no leader") }
	code, _ := s.post("/v1/dlq/replay", `{"ids":["`+ids[0]+`"]}`)
	require.Equal(t, 504, code)
	code, _ = s.post("/v1/dlq/discard", `{"ids":["`+ids[0]+`"],"reason":"r"}`)
	require.Equal(t, 504, code)

	// After a failed read, the node does not wait again for the intent.
	s.BeforePropose, s.ReadIndexError = nil, errors.New("no leader within 3s")
	before := s.Applied()
	for path, body := range map[string]string{
		"/v1/dlq/replay": `{"ids":["` + ids[0] + `"]}`, "/v1/dlq/discard": `{"ids":["` + ids[0] + `"],"reason":"r"}`, "/v1/emitters/c/e/pause": "",
	} {
		code, p := s.post(path, body)
		require.Equal(t, 503, code, path)
		require.Contains(t, p["detail"], "no leader within 3s")
	}
	require.Equal(t, before, s.Applied())
}

// An action that changes nothing gets the usual response, and writes neither a command nor an audit record.
func TestAnActionThatChangesNothingWritesNothing(t *testing.T) {
	s := newSurface(t)
	ids := s.DeadLetters("n2", 1)
	nobody := `{"ids":["` + strings.Repeat("0", len(ids[0])) + `"],"reason":"r"}`

	writes := func(path, body string, entries uint64) map[string]any {
		t.Helper()
		before := s.Applied()
		code, out := s.post(path, body)
		require.Equal(t, 200, code, "%s: %v", path, out)
		require.Equal(t, entries, s.Applied()-before, path)
		return out
	}

	const noEntries, auditedChange = 0, 3 // log entries: the intent, the command and the outcome
	writes("/v1/emitters/c/e/resume", "", noEntries)
	writes("/v1/emitters/c/e/pause", "", auditedChange)
	require.Equal(t, true, writes("/v1/emitters/c/e/pause", "", noEntries)["paused"])

	require.Equal(t, map[string]any{"forbidden": 1.0}, writes("/v1/dlq/replay", `{"ids":["`+ids[0]+`"]}`, noEntries)["counts"], "of a paused emitter")
	writes("/v1/emitters/c/e/resume", "", auditedChange)

	require.Equal(t, map[string]any{"not_found": 1.0}, writes("/v1/dlq/replay", nobody, noEntries)["counts"])
	require.Equal(t, map[string]any{"not_found": 1.0}, writes("/v1/dlq/discard", nobody, noEntries)["counts"])

	writes("/v1/dlq/discard", `{"ids":["`+ids[0]+`"],"reason":"r"}`, auditedChange)
	require.Equal(t, map[string]any{"resolved": 1.0}, writes("/v1/dlq/discard", `{"ids":["`+ids[0]+`"],"reason":"r"}`, noEntries)["counts"])
}

// A letter has exactly one id. A second spelling would allow a second replay of the same event. Text of another length
// is not an id.
func TestOnlyTheIDOfALetterNamesIt(t *testing.T) {
	s := newSurface(t)
	ids := s.DeadLetters("n2", 1)
	s.OnCall = func(string, []byte) ([]byte, error) {
		t.Fatal("the action must not be dispatched")
		return nil, nil
	}

	for _, other := range []string{strings.ToUpper(ids[0]), ids[0] + "ab", ids[0] + ids[0], ids[0][:30], "x" + ids[0][1:]} {
		for _, path := range []string{"/v1/dlq/replay", "/v1/dlq/discard"} {
			status, out := s.post(path, `{"ids":["`+other+`"],"reason":"r"}`)
			require.Equal(t, 200, status)
			require.Equal(t, map[string]any{"not_found": 1.0}, out["counts"], other)
		}
	}

	n, _ := s.Machine.OpenIntents()
	require.Zero(t, n, "each action has its outcome")
}

// The outcome is reported as unknown only if it really is unknown (P7).
func TestActionThatCannotBeginReturns429Or503(t *testing.T) {
	s := newSurface(t)
	ids := s.DeadLetters("n1", 1)
	for i := range 1000 {
		s.Commit(command.AuditIntent{ID: [16]byte{1, byte(i), byte(i >> 8)}, Action: "x"})
	}
	status, out := s.post("/v1/dlq/discard", `{"ids":["`+ids[0]+`"],"reason":"r"}`)
	require.Equal(t, 429, status, out)
	s.ReadIndexError = errors.New("no leader")
	status, out = s.post("/v1/emitters/c/e/pause", "")
	require.Equal(t, 503, status, out)
}
