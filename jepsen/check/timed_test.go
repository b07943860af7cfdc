package check

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/jepsen/destination"
	"penstock/jepsen/history"
	"penstock/jepsen/oracle"
)

const (
	timedWindow = 20 * time.Second
	timedTTL    = 10 * time.Second
)

// timed is the evidence of a run in which one id is sent three times and one event is rejected until its ttl ends.
type timed struct {
	Input
	seq     uint64
	entries []oracle.Entry
}

func newTimed() *timed {
	in := &timed{Input: Input{Expect: Expect{WindowNanos: int64(timedWindow), TTLNanos: int64(timedTTL), BackoffNanos: int64(time.Second)}}}
	in.Observations = []history.Observation{{Node: "n1", Commit: 1000}}
	return in
}

const timedStart = int64(1_800_000_000) * int64(time.Second) // the cluster's time when the run began

// sent records a request at a time of the run. Its entry has the cluster time of a correct clock.
func (in *timed) sent(at time.Duration, id string, kind history.Type, acks ...history.Ack) {
	in.op(at, history.Op{F: history.Resend, IDs: []string{id}}, kind, history.Op{Acks: acks})
	if kind == history.OK && acks[0].Position != "" {
		index, _ := splitPosition(acks[0].Position)
		in.entries = append(in.entries, oracle.Entry{Index: index, Stamp: timedStart + int64(at)})
	}
}

func (in *timed) op(at time.Duration, invoke history.Op, kind history.Type, complete history.Op) {
	in.seq++
	invoke.Client, invoke.Seq, invoke.Type, invoke.T = "c", in.seq, history.Invoke, int64(at)
	complete.Client, complete.Seq, complete.Type, complete.T, complete.F = "c", in.seq, kind, int64(at+20*time.Millisecond), invoke.F
	in.Ops = append(in.Ops, invoke, complete)
}

// letters records a listing of the dead letters every half second. A new dead letter appears at the given time.
func (in *timed) letters(until, shown time.Duration, position string) {
	for at := time.Duration(0); at < until; at += 500 * time.Millisecond {
		complete := history.Op{}
		if at == shown {
			complete.Seen = []history.Seen{{Position: position}}
		}
		in.op(at, history.Op{F: history.DeadLetters}, history.OK, complete)
	}
}

func (in *timed) judge(check func(Input, *facts) *Result) *Result {
	in.Logs = map[string]*oracle.Log{"n1": {Node: "n1", Entries: in.entries}}
	return check(in.Input, gather(in.Ops))
}

func at(index int) history.Ack        { return history.Ack{Position: fmt.Sprintf("%d.0", index)} }
func duplicate(index int) history.Ack { return history.Ack{DuplicateOf: fmt.Sprintf("%d.0", index)} }

// A window that had lost one of its sixteen parts was accepted as complete.
func TestAnIDIsAcceptedOnceInItsWindowAndAgainAfterIt(t *testing.T) {
	const last, later = timedWindow - 1200*time.Millisecond, 24 * time.Second
	cases := map[string]struct {
		plant func(*timed)
		says  string // "" for a good history
	}{
		"as it should be": {func(in *timed) {
			in.sent(0, "a", history.OK, at(5))
			in.sent(last, "a", history.OK, duplicate(5))
			in.sent(later, "a", history.OK, at(9))
		}, ""},
		"forgotten before the window ends": {func(in *timed) {
			in.sent(0, "a", history.OK, at(5))
			in.sent(last, "a", history.OK, at(8))
		}, "taken twice"},
		"never forgotten": {func(in *timed) {
			in.sent(0, "a", history.OK, at(5))
			in.sent(last, "a", history.OK, duplicate(5))
			in.sent(later, "a", history.OK, duplicate(5))
		}, "still known"},
		"a duplicate of another event": {func(in *timed) {
			in.sent(0, "a", history.OK, at(5))
			in.sent(last, "a", history.OK, duplicate(4))
		}, "duplicate of 4.0"},
		"too late for either claim": {func(in *timed) {
			in.sent(0, "a", history.OK, at(5))
			in.sent(last, "a", history.OK, duplicate(5))
			in.sent(timedWindow, "a", history.OK, at(8))
		}, ""},
		"an unknown response in the window changes nothing": {func(in *timed) {
			in.sent(0, "a", history.OK, at(5))
			in.sent(2*time.Second, "a", history.Info)
			in.sent(last, "a", history.OK, at(8))
		}, "taken twice"},
		"a request whose connection broke in the window may be taken after it": {func(in *timed) {
			in.sent(0, "b", history.OK, at(4))
			in.sent(last, "b", history.OK, duplicate(4))
			in.sent(0, "a", history.OK, at(5))
			in.sent(last, "a", history.Info)
			in.sent(later, "a", history.OK, duplicate(9))
		}, ""},
		"an unknown response after it may have been the new first": {func(in *timed) {
			in.sent(0, "b", history.OK, at(4))
			in.sent(last, "b", history.OK, duplicate(4))
			in.sent(0, "a", history.OK, at(5))
			in.sent(later, "a", history.Info)
			in.sent(later+time.Second, "a", history.OK, duplicate(9))
		}, ""},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			in := newTimed()
			c.plant(in)
			shows(t, in.judge(checkWindows), c.says)
		})
	}
	require.Equal(t, Unknown, newTimed().judge(checkWindows).Status, "a run without a timely resend proves nothing")
}

// Deliveries were given up within seconds after a jump of the cluster's time.
func TestABudgetEndsWhenItsTimeIsOver(t *testing.T) {
	cases := map[string]struct {
		id    string
		dead  time.Duration
		plant func(*timed)
		says  string
	}{
		"as it should be":     {"doomed-1", 10500 * time.Millisecond, nil, ""},
		"a jump of the clock": {"doomed-1", 4 * time.Second, nil, "given up early"},
		"never given up":      {"doomed-1", time.Hour, nil, "is no dead letter"},
		"late":                {"doomed-1", 14 * time.Second, nil, "is no dead letter"},
		"late, for its owner was down when it was due": {"doomed-1", 14 * time.Second, func(in *timed) {
			in.Faults = []history.Fault{{T: int64(9 * time.Second), Phase: history.Exited, Targets: []string{"n1"}}, {T: int64(11 * time.Second), Phase: history.Started, Targets: []string{"n1"}}}
		}, ""},
		"late, for its owner went down a moment after it was due": {"doomed-1", 14 * time.Second, func(in *timed) {
			in.Faults = []history.Fault{{T: int64(11500 * time.Millisecond), Phase: history.Exited, Targets: []string{"n1"}}, {T: int64(12 * time.Second), Phase: history.Started, Targets: []string{"n1"}}}
		}, ""},
		"one that its destination takes": {"again-1", 10500 * time.Millisecond, nil, "rejects nothing of the kind"},
		"one that waited behind retries of a bad event": {"again-1", 20 * time.Second, func(in *timed) {
			in.rejected("n1", 0, 19*time.Second)
			in.rejected("n1", 0, 19*time.Second)
		}, "rejects nothing of the kind"},
		"one that waited behind the open breaker": {"again-1", 20 * time.Second, func(in *timed) { in.outage(32, 19*time.Second) }, ""},
		"one that waited although too few new events had failed": {"again-1", 20 * time.Second, func(in *timed) {
			in.outage(31, 19*time.Second)
		}, "rejects nothing of the kind"},
		"one that waited while no probe was sent": {"again-1", 20 * time.Second, func(in *timed) {
			in.TimedAttempts = nil
			in.outage(32, 5*time.Second)
		}, "rejects nothing of the kind"},
		"one that waited although the breaker had closed": {"again-1", 20 * time.Second, func(in *timed) {
			in.outage(32, 19*time.Second)
			in.TimedAttempts = append(in.TimedAttempts, destination.Attempt{At: in.Began + int64(5*time.Second), Kept: true})
		}, "rejects nothing of the kind"},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			in := newTimed()
			in.sent(0, "doomed-0", history.OK, at(4))
			in.op(10100*time.Millisecond, history.Op{F: history.DeadLetters}, history.OK, history.Op{Seen: []history.Seen{{Position: "4.0"}}})
			in.sent(0, c.id, history.OK, at(5))
			in.rejected("n1", 0, min(c.dead, timedTTL))
			in.letters(25*time.Second, c.dead, "5.0")
			if c.plant != nil {
				c.plant(in)
			}
			shows(t, in.judge(checkBudgets), c.says)
		})
	}
}

// outage records that this many events fail when the run begins, and that the probes fail until the given time.
func (in *timed) outage(events int, until time.Duration) {
	for i := range events {
		in.TimedAttempts = append(in.TimedAttempts, destination.Attempt{At: in.Began, From: "n1", Events: []string{fmt.Sprint("/jepsen/c doomed-", i+1)}})
	}
	in.rejected("n1", 0, until)
}

// rejected records an attempt of a node at the event doomed-1 in each second from one time of the run to another.
func (in *timed) rejected(node string, from, to time.Duration) {
	for at := from; at <= to; at += time.Second {
		in.TimedAttempts = append(in.TimedAttempts, destination.Attempt{At: in.Began + int64(at), From: node, Events: []string{"/jepsen/c doomed-1"}})
	}
}

func (in *timed) fault(kind string, from, to time.Duration) {
	id := len(in.Faults) + 1
	in.Faults = append(in.Faults, history.Fault{ID: id, Kind: kind, Phase: history.Begin, T: int64(from)}, history.Fault{ID: id, Kind: kind, Phase: history.End, T: int64(to)})
}

// The ttl is 30 s here. The event is written at 0 s.
func TestTheTTLStartsWithTheFirstRecordedAttempt(t *testing.T) {
	const s, late = time.Second, "is no dead letter"
	cases := map[string]struct {
		plant func(*timed)
		dead  time.Duration
		says  string
	}{
		"a fault delays the first attempt": {func(in *timed) { in.fault("partition", 0, 6*s); in.rejected("n1", 6*s, 36*s) }, 37 * s, ""},
		"but it excuses no more than that": {func(in *timed) { in.fault("partition", 0, 6*s); in.rejected("n1", 6*s, 40*s) }, 40 * s, late},
		"the first owner could not commit its attempts": {func(in *timed) {
			in.fault("partition", 0, 6*s)
			in.rejected("n1", 0, 4*s)
			in.rejected("n2", 5*s, 35*s)
		}, 36 * s, ""},
		"the owner was started again before it could commit": {func(in *timed) {
			in.fault("fsync-slow", 0, 6*s)
			in.Faults = append(in.Faults, history.Fault{T: int64(4500 * time.Millisecond), Phase: history.Exited, Targets: []string{"n1"}},
				history.Fault{T: int64(4600 * time.Millisecond), Phase: history.Started, Targets: []string{"n1"}})
			in.rejected("n1", 0, 35*s)
		}, 36 * s, ""},
		"an owner that stays does not begin again": {func(in *timed) { in.fault("partition", 0, 6*s); in.rejected("n1", 0, 35*s) }, 36 * s, late},
		"a new owner must go on with a committed attempt": {func(in *timed) {
			in.fault("partition", 4*s, 6*s)
			in.rejected("n1", 0, 4*s)
			in.rejected("n2", 5*s, 35*s)
		}, 36 * s, late},
		"the first attempt is late without a fault":  {func(in *timed) { in.rejected("n1", 6*s, 36*s) }, 37 * s, late},
		"a slow disk delays the dead letter":         {func(in *timed) { in.rejected("n1", 0, 30*s); in.fault("fsync-slow", 29*s, 35*s) }, 36 * s, ""},
		"no fault lets an owner go on retrying":      {func(in *timed) { in.rejected("n1", 0, 35*s); in.fault("loss", 0, 50*s) }, 36 * s, late},
		"a stepped clock delays nothing":             {func(in *timed) { in.rejected("n1", 0, 30*s); in.fault("clocks", 29*s, 35*s) }, 36 * s, late},
		"neither does another emitter's destination": {func(in *timed) { in.rejected("n1", 0, 30*s); in.fault("dest-fail", 29*s, 35*s) }, 36 * s, late},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			in := newTimed()
			in.Began, in.Expect.TTLNanos = timedStart, int64(30*s)
			in.sent(0, "doomed-1", history.OK, at(5))
			in.letters(time.Minute, c.dead, "5.0")
			c.plant(in)
			shows(t, in.judge(checkBudgets), c.says)
		})
	}
}

// The cluster's time began in 1970 when the first leader heard from no majority, and jumped at a later change of
// leader.
func TestClusterTimeFollowsTheHarnessClock(t *testing.T) {
	cases := map[string]struct {
		plant func([]oracle.Entry)
		says  string
	}{
		"as it should be": {func([]oracle.Entry) {}, ""},
		"a jump forward": {func(e []oracle.Entry) {
			for i := range e[10:] {
				e[10+i].Stamp += int64(20 * time.Second)
			}
		}, "went on by 30s from entry 10 to 20, while 10.02s passed"},
		"time that stood still": {func(e []oracle.Entry) {
			for i := range e[10:] {
				e[10+i].Stamp -= int64(3 * time.Second)
			}
		}, "went on by 7s"},
		"a beginning in 1970": {func(e []oracle.Entry) {
			for i := range e {
				e[i].Stamp -= timedStart - 1
			}
		}, "1970"},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			in := newTimed()
			for i := range 30 {
				in.sent(time.Duration(i)*time.Second, fmt.Sprintf("w-%d", i), history.OK, at(i+10))
			}
			c.plant(in.entries)
			r := in.judge(checkClusterTime)
			shows(t, r, c.says)
			require.LessOrEqual(t, r.Total, 1, "a jump is reported once: %v", r.Violations)
		})
	}
}

func shows(t *testing.T, r *Result, says string) {
	t.Helper()
	if says == "" {
		require.Equal(t, Pass, r.Status, "%v %s", r.Violations, r.Why)
		return
	}
	require.Equal(t, Fail, r.Status)
	require.Contains(t, r.Violations[0], says)
}

func TestWithABucketTheClusterTimeMayFallBehindButNotRunAhead(t *testing.T) {
	for shift, says := range map[time.Duration]string{-3 * time.Second: "", 3 * time.Second: "went on by 33s", -12 * time.Second: "went on by 18s"} {
		in := newTimed()
		in.Expect.Bucket = true
		in.sent(0, "a", history.OK, at(5))
		in.sent(30*time.Second, "b", history.OK, at(6))
		in.entries[1].Stamp += int64(shift)
		shows(t, in.judge(checkClusterTime), says)
	}
}
