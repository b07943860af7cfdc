package api

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/calendar"
	"penstock/internal/spec"
	"penstock/node/access"
	"penstock/node/sqs"
)

const movePath = "/v1/emitters/failures/hold/move"

// withQueuesToMove has the queue "dead" with one message, and the queue "work". No queue has the name of its channel or its
// emitter.
func withQueuesToMove(t *testing.T, transform string) *surface {
	s := newSurface(t)
	dead := spec.NewQueue("hold", "dead")
	dead.Transform = transform

	for channel, e := range map[string]spec.Emitter{"failures": dead, "orders": spec.NewQueue("offer", "work")} {
		s.Put(spec.Channel{Name: channel, Semantics: spec.AtLeastOnce, Order: spec.OrderNone, Emitters: []spec.Emitter{e}})
	}
	s.Send("failures", "a")
	return s
}

// requireToken makes the node ask for a token, and returns the header of the only one.
func (s *surface) requireToken(allow string) (header string) {
	token := access.NewToken()
	hash, err := access.Hash(token)
	require.NoError(s.t, err)

	path := filepath.Join(s.t.TempDir(), "tokens.yaml")
	require.NoError(s.t, os.WriteFile(path, fmt.Appendf(nil, "tokens: [{name: ops, hash: %q, allow: [%s]}]", hash, allow), 0o600))
	authorizer, err := access.Open(access.Config{Tokens: "${file:" + path + "}"})
	require.NoError(s.t, err)
	s.rewire(func(d *Deps) { d.Access = authorizer })
	return "Authorization: Bearer " + token
}

func TestAMoveToAnotherQueueNeedsTheRightsToReadTheSourceAndToWriteTheDestination(t *testing.T) {
	for _, c := range []struct {
		roles, transform string
		want             int
	}{
		{`"worker:dead", "producer:orders"`, "", 200},
		{`"consumer:failures", "producer:orders"`, "", 200},
		{`"consumer:failures", "producer:orders"`, "data.id", 200},
		{`"worker:dead", "producer:orders"`, "data.id", 403}, // a worker sees only the result of the transform
		{`"worker:dead", "producer:orders source=/erp"`, "", 403},

		// Each of these has one role on the wrong name.
		{`"worker:failures", "worker:hold", "worker:work", "producer:orders"`, "", 403},
		{`"consumer:dead", "consumer:orders", "producer:orders"`, "", 403},
		{`"worker:dead", "producer:work", "producer:failures"`, "", 403},
	} {
		s := withQueuesToMove(t, c.transform)
		got := s.call("POST", movePath, `{"to":"work"}`, s.requireToken("operator, "+c.roles))

		require.Equal(t, c.want, got.code, "%v: %s", c, got.body)
		require.Equal(t, c.want == 200, len(s.Machine.Jobs()) == 1)
	}
}

func TestAMoveStartsATaskWithItsDestinationAndRateOrIsRejected(t *testing.T) {
	s := withQueuesToMove(t, "")
	for body, want := range map[string]int{
		`{"to":"no name!"}`: 400,
		`{"rate":"fast"}`:   400,
		`{"to":"orders"}`:   409, // a channel, and no queue
		`{"to":"dead"}`:     409,
	} {
		require.Equal(t, want, s.call("POST", movePath, body).code, body)
	}
	require.Empty(t, s.Machine.Jobs())

	var started apitype.Job
	s.call("POST", movePath, `{"to":"work","rate":"4/s"}`).ok(&started)
	require.Equal(t, time.Second/4, time.Duration(s.Machine.Jobs()[0].Interval))

	// "channel apply --prune" relies on these.
	require.Equal(t, apitype.JobMove, started.Kind)
	require.Equal(t, "failures", started.Channel)
	require.Equal(t, "work", started.To)
}

func TestAMoveTaskIsCompletedForSQSOnlyIfNothingHasFailed(t *testing.T) {
	failed := command.JobResults{Failures: []command.JobFailure{{Reason: "not moved"}}}

	for _, c := range []struct {
		job  fsm.Job
		want sqs.Move
	}{
		{fsm.Job{State: command.JobRunning, JobResults: failed}, sqs.Move{Status: sqs.MoveRunning}},
		{fsm.Job{State: command.JobPaused}, sqs.Move{Status: sqs.MoveRunning}},
		{fsm.Job{State: command.JobCancelled, JobResults: failed}, sqs.Move{Status: sqs.MoveCancelled}},
		{fsm.Job{State: command.JobAborted, Detail: "removed"}, sqs.Move{Status: sqs.MoveFailed, Failure: "removed"}},
		{fsm.Job{State: command.JobDone, JobResults: failed}, sqs.Move{Status: sqs.MoveFailed, Failure: "not moved"}},
		{fsm.Job{State: command.JobDone}, sqs.Move{Status: sqs.MoveCompleted}},
	} {
		got := moveOf(&c.job, calendar.Calendar{})
		require.Equal(t, c.want, sqs.Move{Status: got.Status, Failure: got.Failure})
	}
}

func TestAPurgeWarnsOfAMoveTaskThatMayRefillItsQueue(t *testing.T) {
	for _, c := range []struct {
		move, redrive string
		warns         bool
	}{
		{`{"to":"work"}`, "", true},
		{`{}`, "dead", true},
		{`{}`, "", false},
	} {
		s := withQueuesToMove(t, "")
		work := spec.NewQueue("offer", "work")
		work.Queue.Redrive = c.redrive
		s.Put(spec.Channel{Name: "orders", Semantics: spec.AtLeastOnce, Order: spec.OrderNone, Emitters: []spec.Emitter{work}})

		var job apitype.Job
		s.call("POST", movePath, c.move).ok(&job)

		purge := s.call("POST", "/v1/emitters/orders/offer/purge", `{"reason":"r"}`)
		require.Equal(t, 200, purge.code, purge.body)
		require.Equal(t, c.warns, strings.Contains(purge.body, "job cancel "+job.ID), "%+v", c)
	}
}
