package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const delayedEvent = `{"id":"delayed-1-2-3","channel":"c","emitter":"e","due_at":"2027-01-05T14:00:00.5Z","event_id":"b7","event_type":"booked"}`

func TestDelayedEventsAreListedWithTheirTime(t *testing.T) {
	f := newFake(t, map[string]string{"GET /v1/channels/c/delayed": `{"events":[` + delayedEvent + `]}`})

	code, out, errs := cli(t, f, "", "delayed", "list", "c/e")
	require.Zero(t, code, errs)
	require.Regexp(t, `^ID +EMITTER +DUE +EVENT +TYPE\ndelayed-1-2-3 +c/e +2027-01-05T14:00:00Z +b7 +booked\n$`, out)
}

func TestDelayedCommandsFailUnlessTheyDidWhatWasAsked(t *testing.T) {
	f := newFake(t, map[string]string{
		"GET /v1/channels/c/ledger":            `{"emitters":[{"emitter":"e"},{"emitter":"f"}]}`,
		"GET /v1/events/a":                     `{"events":[{"id":"a","channel":"c","deliveries":[{"emitter":"e","delayed_id":"a"}]}]}`,
		"GET /v1/events/b":                     `{"events":[{"id":"b","channel":"c","deliveries":[{"emitter":"e","delayed_id":"b"}]}]}`,
		"GET /v1/events/c":                     `{"events":[{"id":"c","channel":"c","deliveries":[{"emitter":"e","delayed_id":"c"}]}]}`,
		"POST /v1/delayed/a/cancel":            `{"status":"cancelled"}`,
		"POST /v1/delayed/b/cancel":            `{"status":"too_late"}`,
		"POST /v1/delayed/a/send":              `{"status":"delivered"}`,
		"POST /v1/delayed/b/send":              `{"status":"failed"}`,
		"POST /v1/delayed/c/send":              `{"status":"unknown"}`,
		"POST /v1/emitters/c/e/delayed/cancel": `{"cancelled":7}`,
		"POST /v1/emitters/c/f/delayed/cancel": `{"cancelled":7,"too_late":1}`,
	})

	for command, want := range map[string]int{
		"cancel c a --reason r":          0,
		"cancel c/e b a --reason r":      exitFailed,
		"cancel c a":                     exitUsage,
		"cancel c a --type t --reason r": exitUsage,
		"cancel c/e --reason r":          exitUsage, // Without a terminal, it needs --yes.
		"cancel c/e --reason r --yes":    0,
		"cancel c/e --dry-run":           0,
		"cancel c/f --reason r --yes":    exitFailed,
		"send c a":                       0,
		"send c b":                       exitFailed,
		"send c c":                       exitUnknown,
	} {
		code, _, errs := cli(t, f, "", strings.Fields("delayed "+command)...)
		require.Equal(t, want, code, "%s: %s", command, errs)
	}
}

func TestEmitterShowCountsDelayedDueAndMovedEvents(t *testing.T) {
	f := newFake(t, map[string]string{"GET /v1/emitters/c/e": `{"channel":"c","name":"e","state":"ok","delayed":5,"ledger":{"pending":7,"delivered":4,"moved":3}}`})
	code, out, errs := cli(t, f, "", "emitter", "show", "c/e")
	require.Zero(t, code, errs)
	require.Regexp(t, `delayed: +5 of those; the other 2 are due\n`, out)
	require.Contains(t, out, "3 of those went to another queue, by a redrive or a move task")
}

// trialOf runs "channel test" on a channel with these emitters.
func trialOf(t *testing.T, emitters, events string) (code int, stdout, stderr string) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "channels.yaml")
	require.NoError(t, os.WriteFile(file, []byte("channels: [{name: c, semantics: at-least-once, order: none, emitters: ["+emitters+"]}]"), 0o600))
	return cli(t, nil, events, "channel", "test", "-f", file, "--events", "-")
}

func TestChannelTestShowsWhenAnEventIsDue(t *testing.T) {
	code, out, _ := trialOf(t, `{name: survey, kind: stdout, delay: 24h}, {name: reminder, kind: stdout, deliver_at: data.at}`,
		`{"at":"2020-01-05T14:00:00+01:00"} {"at":"2200-01-01T00:00:00Z"}`)
	require.Equal(t, exitFailed, code)
	require.Contains(t, out, "For event 1, survey sends:\n  due: 24h after the commit\n")
	require.Contains(t, out, "For event 1, reminder sends:\n  due: 2020-01-05T13:00:00Z\n")
	require.Regexp(t, `reminder +poison .*more than 30 days ahead`, out)
}

func TestADelayInsideQueueIsRejectedWithItsRightPlace(t *testing.T) {
	code, _, errs := trialOf(t, `{name: q, kind: queue, queue: {delay: 5s}}`, `{}`)
	require.Equal(t, exitFailed, code)
	require.Contains(t, errs, `unknown field "delay"; this key belongs to the emitter`)
}
