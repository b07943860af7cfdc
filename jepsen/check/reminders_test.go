package check

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/jepsen/destination"
	"penstock/jepsen/history"
)

func TestTheCheckOfRemindersFindsEachBrokenPromise(t *testing.T) {
	// The reminder is due after 60 s. It is scheduled at once, and the actions follow at intervals of 10 s.
	const due = 60 * time.Second
	cases := []struct {
		name     string
		actions  []string
		arrivals []time.Duration
		want     string
	}{
		{"on time", nil, []time.Duration{due}, ""},
		{"early", nil, []time.Duration{due - time.Second}, "was not due"},
		{"lost", nil, nil, "never arrived"},
		{"cancelled", []string{history.Cancel}, nil, ""},
		{"cancelled in vain", []string{history.Cancel}, []time.Duration{due}, "was cancelled"},
		{"sent on request", []string{history.SendNow}, []time.Duration{10 * time.Second}, ""},
		{"not sent on request", []string{history.SendNow}, []time.Duration{due}, "reported as sent"},
		{"replayed", []string{history.Cancel, history.ReplayDelayed}, []time.Duration{due}, ""},
		{"replayed early", []string{history.Cancel, history.ReplayDelayed}, []time.Duration{20 * time.Second}, "was not due"},
		{"replayed in vain", []string{history.Cancel, history.ReplayDelayed}, nil, "did not arrive when it was due"},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			var in Input
			for i, function := range append([]string{history.Schedule}, c.actions...) {
				call := history.Op{
					T:      int64(i) * int64(10*time.Second),
					Type:   history.Invoke,
					Client: "r",
					Seq:    uint64(i),
					F:      function,
					Due:    int64(due),
					Traits: []history.Trait{{}},
				}
				response := call
				response.Type = history.OK
				in.Ops = append(in.Ops, call, response)
			}
			for _, at := range c.arrivals {
				attempt := destination.Attempt{At: int64(at), Events: []string{"/source r"}, Kept: true}
				in.ReminderAttempts = append(in.ReminderAttempts, attempt)
			}

			result := checkReminders(in, gather(in.Ops))
			require.Equal(t, c.want == "", result.Status == Pass, "%v", result.Violations)
			require.Contains(t, strings.Join(result.Violations, "\n"), c.want)
		})
	}
}

func TestTheCheckOfRemindersJudgesTheAnswersToACancellation(t *testing.T) {
	const due = 60 * time.Second
	cancelled := history.Op{Type: history.OK}
	unknown := history.Op{Type: history.Info}
	notPending := history.Op{Type: history.Fail, Problem: history.NotPending}

	cases := []struct {
		name      string
		at        time.Duration
		responses []history.Op
		want      string
	}{
		{"cancelled at the last moment, but sent", due - time.Millisecond, []history.Op{cancelled}, "was cancelled"},
		{"too late", due - time.Second, []history.Op{unknown}, ""},
		{"not found while it waits", time.Second, []history.Op{notPending}, "reported as not pending"},
		{"not found after an unknown outcome", time.Second, []history.Op{unknown, notPending}, ""},
		{"not found after its delivery", due + time.Second, []history.Op{notPending}, ""},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			in := Input{
				Ops: []history.Op{
					{Type: history.Invoke, Client: "r", F: history.Schedule, Due: int64(due), Traits: []history.Trait{{}}},
					{Type: history.OK, Client: "r", F: history.Schedule},
				},
				ReminderAttempts: []destination.Attempt{{At: int64(due), Events: []string{"/source r"}, Kept: true}},
			}
			for i, response := range c.responses {
				call := history.Op{T: int64(c.at), Type: history.Invoke, Client: "r", Seq: uint64(i + 1), F: history.Cancel}
				end := call
				end.Type = response.Type
				end.Problem = response.Problem
				in.Ops = append(in.Ops, call, end)
			}

			result := checkReminders(in, gather(in.Ops))
			require.Equal(t, c.want == "", result.Status == Pass, "%v", result.Violations)
			require.Contains(t, strings.Join(result.Violations, "\n"), c.want)
		})
	}
}
