package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// pendingFake has the parked event "first" at c/a, and the event "second" behind it.
func pendingFake(t *testing.T, paused bool, purged string) *fake {
	return newFake(t, map[string]string{
		"GET /v1/channels/c/ledger": troubledLedger,
		"GET /v1/emitters/c/a":      fmt.Sprintf(`{"ledger":{"paused":%t}}`, paused),
		"GET /v1/events/first": `{"events":[{"id":"first","channel":"c","position":"7.0",
			"deliveries":[{"emitter":"a","state":"pending","parked":true,"stuck_events":1,"dead_letter_id":"at-a"}]}]}`,
		"GET /v1/events/second":       `{"events":[{"id":"second","channel":"c","position":"7.1","deliveries":[{"emitter":"a","state":"pending"}]}]}`,
		"POST /v1/dlq/discard":        `{"counts":{"discarded":1},"results":[{"id":"at-a","status":"discarded"}],"warnings":["1 later event will be sent"]}`,
		"POST /v1/emitters/c/a/purge": purged,
	})
}

func TestPendingEventsAreDiscardedByTheirPositionsDuringAPause(t *testing.T) {
	discard := strings.Fields("dlq discard c/a first second --reason r")

	f := pendingFake(t, false, `{"discarded":1}`)
	code, _, errs := cli(t, f, "", discard...)
	require.Equal(t, exitFailed, code)
	require.Contains(t, errs, "penstock emitter pause c/a")
	require.Empty(t, f.changes(), "the parked event must stay too, or the second would be sent")

	f = pendingFake(t, true, `{"discarded":1}`)
	code, _, errs = cli(t, f, "", discard...)
	require.Equal(t, exitOK, code, errs)
	require.Regexp(t, `^POST \S+/purge.*"7.1".*\nPOST \S+/purge.*"7.0".*$`, strings.Join(f.changes(), "\n"))

	code, out, _ := cli(t, pendingFake(t, true, `{"kept":1}`), "", discard...)
	require.Equal(t, exitFailed, code)
	require.Contains(t, out, "kept")
}

func TestAParkedEventIsDiscardedWithoutAPauseOrALevel2Purge(t *testing.T) {
	for paused, purged := range map[bool]string{false: `{}`, true: "409 feature-disabled"} {
		f := pendingFake(t, paused, purged)
		code, _, errs := cli(t, f, "", strings.Fields("dlq discard c/a first --reason r --yes")...)
		require.Equal(t, exitOK, code, errs)
		require.Regexp(t, `^POST /v1/dlq/discard.*"at-a".*$`, strings.Join(f.changes(), "\n"))
	}
}

func TestADiscardThatSendsWaitingEventsNeedsAConfirmation(t *testing.T) {
	f := pendingFake(t, false, `{}`)
	code, _, errs := cli(t, f, "", strings.Fields("dlq discard c/a first --reason r")...)
	require.Equal(t, exitUsage, code)
	require.Contains(t, errs, "1 later event will be sent")
	require.Empty(t, f.changes())
}
