package main

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestBulkCommandsNameTheClusterAndTheCountAndAsk(t *testing.T) {
	responses := map[string]string{
		"GET /v1/cluster":                      cluster,
		"GET /v1/channels/c":                   `{"spec":{}}`,
		"GET /v1/channels/c/ledger":            troubledLedger,
		"GET /v1/emitters/c/a":                 `{"kind":"queue","ledger":{"pending":9,"parked":7}}`,
		"POST /v1/emitters/c/a/purge":          `{"discarded":9}`,
		"POST /v1/jobs":                        `{"complete":true,"total":8,"selected":5}`,
		"POST /v1/dlq/discard/selected":        `{"selected":4}`,
		"POST /v1/emitters/c/a/delayed/cancel": `{"cancelled":6}`,
	}

	for command, count := range map[string]string{
		"channel delete c":      "c: 12 pending, dead or poison events",
		"emitter purge c/a":     "discard 9 events",
		"emitter move c/a":      "move up to 9 events",
		"emitter retry c/a":     "resend 7 parked events",
		"replay c/a --since 1h": "resend 5 events",
		"dlq replay c":          "resend 10 events",
		"dlq discard c/a":       "discard 4 events",
		"delayed cancel c/a":    "cancel 6 events",
	} {
		t.Run(command, func(t *testing.T) {
			args := strings.Fields(command + " --reason r")

			f := newFake(t, responses)
			code, _, errs := cli(t, f, "y\n", args...)
			require.Equal(t, exitUsage, code, errs)
			require.Empty(t, f.changes(), "a pipe cannot confirm")

			code, _, errs = onScreen(t.Context(), f, "\n", nil, args...)
			require.Equal(t, exitFailed, code, errs)
			require.Empty(t, f.changes(), "the default is no")

			onScreen(t.Context(), f, "y\n", nil, args...)
			require.NotEmpty(t, f.changes())

			f = newFake(t, responses)
			_, _, errs = cli(t, f, "", append(args, "--yes")...)
			require.NotEmpty(t, f.changes())
			require.Contains(t, errs, "On cluster prod,")
			require.Contains(t, errs, count)
		})
	}
}

func TestAReplayThatWasNotFullyCountedNamesItsUpperBound(t *testing.T) {
	f := newFake(t, map[string]string{"POST /v1/jobs": `{"complete":false,"total":800,"selected":0}`})

	code, _, errs := cli(t, f, "", "replay", "c/a", "--since", "1h")
	require.Equal(t, exitUsage, code)
	require.Contains(t, errs, "resend up to 800 events")
}

// A producer can give an event any id, even one that looks like a name or an id from Penstock. A command must then act on
// that event, and never on the thing that its id resembles.
func TestAnEventIDThatLooksLikeSomethingElseSelectsOnlyItsEvent(t *testing.T) {
	const (
		channel       = "c"   // holds the event
		ownDeliveryID = "own" // Penstock's id for the event's dead letter or delayed delivery

		likeAChannel      = "payments"
		likeADelayedEvent = "delayed-6-8-1"
		likeALogPosition  = "7.2" // The event's real position is 9.0.
	)
	likeADeadLetter := letterID(1) // Another dead letter really has this id.

	for _, eventID := range []string{likeAChannel, likeADelayedEvent, likeADeadLetter, likeALogPosition} {
		for _, command := range []string{"dlq replay", "dlq discard", "delayed cancel", "delayed send"} {
			f := newFake(t, map[string]string{
				"GET /v1/dlq/" + likeADeadLetter: `{"channel":"c","emitter":"a"}`,
				"GET /v1/dlq/" + ownDeliveryID:   `{}`,
				"GET /v1/channels/c/ledger":      troubledLedger,
				"POST /v1/dlq/replay":            `{"results":[{}]}`,
				"POST /v1/dlq/discard":           `{"results":[{}]}`,
				"GET /v1/events/" + eventID: `{"events":[{"id":"` + eventID + `","channel":"c","position":"9.0",
					"deliveries":[{"emitter":"a","dead_letter_id":"` + ownDeliveryID + `","delayed_id":"` + ownDeliveryID + `"}]}]}`,
			})

			// The first argument is always a channel, so the id alone selects no event.
			cli(t, f, "", strings.Fields(command+" --reason r "+eventID)...)
			require.Empty(t, f.changes(), "%s %s", command, eventID)

			// After the channel, the id selects the producer's event.
			_, _, errs := cli(t, f, "", strings.Fields(command+" --reason r "+channel+" "+eventID)...)
			require.Len(t, f.changes(), 1, errs)
			require.Contains(t, f.changes()[0], ownDeliveryID)
		}
	}
}

func TestAProducersIDNeverDiscardsTheRestOfItsBatch(t *testing.T) {
	id := letterID(1)
	f := newFake(t, map[string]string{
		"GET /v1/dlq/" + id:    `{"channel":"c","emitter":"a","events":3}`,
		"POST /v1/dlq/discard": `{"results":[{}]}`,
		"GET /v1/emitters/c/a": `{}`,
		"GET /v1/events/" + id: `{"events":[{"id":"` + id + `","channel":"c","position":"9.0",
			"deliveries":[{"emitter":"a","state":"pending","stuck_events":3,"dead_letter_id":"` + id + `"}]}]}`,
	})

	_, _, errs := cli(t, f, "", "dlq", "discard", "c", id, "--reason", "r")
	require.Empty(t, f.changes())
	require.Contains(t, errs, "batch of 3 events")

	_, _, errs = cli(t, f, "", "dlq", "discard", "--id", id, "--reason", "r")
	require.Len(t, f.changes(), 1, errs)
}

func TestExplainSuggestsAWorkingCommandForABlockedKey(t *testing.T) {
	id := letterID(1)
	f := newFake(t, map[string]string{
		"GET /v1/dlq/" + id:   `{"channel":"c","emitter":"a"}`,
		"POST /v1/dlq/replay": `{"results":[{}]}`,
		"GET /v1/events/o1": `{"events":[{"id":"o1","channel":"c","position":"9.0",
			"deliveries":[{"emitter":"a","state":"pending","dead_letter_id":"` + id + `"}]}]}`,
	})

	_, out, _ := cli(t, f, "", "explain", "o1")
	suggested := regexp.MustCompile(`dlq replay [^,]+`).FindString(out)
	require.NotEmpty(t, suggested, out)

	_, _, errs := cli(t, f, "", strings.Fields(suggested)...)
	require.Len(t, f.changes(), 1, errs)
	require.Contains(t, f.changes()[0], id)
}

func TestAPositionNeverSelectsAnEventWithThatID(t *testing.T) {
	f := newFake(t, map[string]string{
		"GET /v1/events/7.2": `{"events":[{"id":"7.2","position":"9.0"},{"id":"other","position":"7.2"}]}`,
	})

	_, _, errs := cli(t, f, "", "replay", "c/a", "--id", "7.2")
	require.Len(t, f.changes(), 1, errs)
	require.Contains(t, f.changes()[0], `"position":"7.2"`)
}

func TestAnEmptyEventIDNeverSelectsTheWholeChannel(t *testing.T) {
	for _, last := range []string{"", "--", "--id="} {
		f := newFake(t, nil)
		code, _, errs := cli(t, f, "", "dlq", "discard", "c", "--yes", "--reason", "r", last)
		require.Equal(t, exitUsage, code, errs)
		require.Empty(t, f.requests)
	}
}
