package main

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestEmitterMoveStartsATaskAndWaitsOnlyIfAsked(t *testing.T) {
	f := newFake(t, map[string]string{
		"GET /v1/emitters/failed/queue":       `{"kind":"queue"}`,
		"POST /v1/emitters/failed/queue/move": `{"id":"j1","kind":"move","state":"running","total":3,"pending":3}`,
		"GET /v1/jobs/j1":                     `{"id":"j1","kind":"move","state":"done","ended_at":"2027-01-05T14:00:00Z","total":3,"delivered":2,"failed":1}`,
	})
	code, out, errs := cli(t, f, "", "emitter", "move", "failed/queue", "--yes", "--to", "inspect", "--rate", "5/s", "--reason", "fixed")
	require.Zero(t, code, errs)
	require.Equal(t, []string{`POST /v1/emitters/failed/queue/move {"to":"inspect","rate":"5/s","reason":"fixed"}`}, f.changes())
	require.Regexp(t, `state: +running`, out)

	code, out, _ = cli(t, f, "", "emitter", "move", "failed/queue", "--yes", "--wait")
	require.Equal(t, exitFailed, code, "one event was not moved")
	require.Regexp(t, `state: +done`, out)
}

func TestAMoveCountsAllTheEventsThatItHasLeft(t *testing.T) {
	f := newFake(t, map[string]string{
		"GET /v1/jobs/j": `{"kind":"move","state":"done","ended_at":"2026-01-02T03:04:05Z","total":12,"failed":7,"skipped":5}`,
	})

	_, out, _ := cli(t, f, "", "job", "show", "j")
	require.Contains(t, out, "has left up to 12 events in the queue")
}
