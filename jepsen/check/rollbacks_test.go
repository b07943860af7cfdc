package check

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTheCheckOfRollbacksFindsEachBrokenPromise(t *testing.T) {
	// The lost future delivers the events "pending" and "lost". After the rollback, "pending" is sent again, and "new" follows.
	const pendingAgain, fresh = 2, 3
	cases := []struct {
		name  string
		plant func(arrivals []Arrival)
		want  string
	}{
		{"all is well", func([]Arrival) {}, ""},
		{"an id is reused", func(a []Arrival) { a[fresh].ID = "b" }, "already stands for [lost]"},
		{"a batch gains an event", func(a []Arrival) { a[pendingAgain].Events = []string{"pending", "new"} }, "already stands for [pending]"},
		{"a pending event gets a new id", func(a []Arrival) { a[pendingAgain].ID = "z" }, "pending took effect twice"},
		{"an event reaches only another emitter", func(a []Arrival) { a[fresh].Emitter = "other" }, "new was acknowledged, but never took effect"},
		{"a new event is below what the lost future settled", func(a []Arrival) { a[fresh].Seq = 10 }, "all below 11 had been settled"},
		{"a settled event is repeated", func(a []Arrival) { a[pendingAgain].AfterRollback = false }, "got pending with seq 10"},
		{"a settled event is repeated after the rollback", func(a []Arrival) { a[pendingAgain], a[fresh] = a[fresh], a[pendingAgain] }, "all below 50"},
	}

	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			arrivals := []Arrival{
				{Emitter: "sink", ID: "a", Events: []string{"pending"}, Seq: 10, SettledBelow: 10},
				{Emitter: "sink", ID: "b", Events: []string{"lost"}, Seq: 11, SettledBelow: 11},
				{Emitter: "sink", ID: "a", Events: []string{"pending"}, Seq: 10, SettledBelow: 10, AfterRollback: true},
				{Emitter: "sink", ID: "c", Events: []string{"new"}, Seq: 50, SettledBelow: 50, AfterRollback: true},
			}
			c.plant(arrivals)

			rollback := Rollback{Emitters: []string{"sink"}, Events: []string{"pending", "lost", "new"}, Arrivals: arrivals}
			r := checkRollbacks(Input{Rollbacks: []Rollback{rollback}}, nil)
			if c.want == "" {
				require.Equal(t, Pass, r.Status, r.Violations)
				return
			}

			require.Equal(t, Fail, r.Status)
			require.Contains(t, strings.Join(r.Violations, "\n"), c.want)
		})
	}
}

func TestAnEventOfAnOpenBatchMayRepeatOnlyAcrossTheRollback(t *testing.T) {
	rollback := Rollback{
		Emitters:  []string{"hook"},
		Events:    []string{"pending", "lost"},
		Unbatched: map[string][]string{"hook": {"pending"}},
		Arrivals: []Arrival{
			{Emitter: "hook", ID: "a", Events: []string{"pending", "lost"}},
			{Emitter: "hook", ID: "b", Events: []string{"pending"}, AfterRollback: true},
		},
	}
	require.Equal(t, Pass, checkRollbacks(Input{Rollbacks: []Rollback{rollback}}, nil).Status)

	rollback.Arrivals = append(rollback.Arrivals, Arrival{Emitter: "hook", ID: "c", Events: []string{"pending"}, AfterRollback: true})
	require.Equal(t, Fail, checkRollbacks(Input{Rollbacks: []Rollback{rollback}}, nil).Status)
}
