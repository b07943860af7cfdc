package check

import (
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/jepsen/client"
	"penstock/jepsen/destination"
	"penstock/jepsen/history"
)

const second = int64(time.Second)

// The emitter "hook" of the good run. Its attempt for w1-N is Attempts[2N-2].
func (in *Input) hook() *EmitterInfo { return &in.Emitters[0] }

func (in *Input) give(id string, t history.Trait) {
	for i, op := range in.Ops {
		if slices.Contains(op.IDs, id) {
			in.Ops[i].Traits = []history.Trait{t}
		}
	}
}

// again repeats hook's attempt for an event at a time of the run.
func (in *Input) again(n int, at int64) *destination.Attempt {
	a := in.Attempts[2*n-2]
	a.At, a.Until = at, at+1
	in.Attempts = append(in.Attempts, a)
	return &in.Attempts[len(in.Attempts)-1]
}

// exhaustFirst records that hook had parked and exhausted the first event.
func (in *Input) exhaustFirst(budget Budget) {
	in.hook().Budget = budget
	in.hook().BackoffMax = 4 * time.Second
	first := gather(in.Ops).due(in.hook().Channel)[0]
	in.Final.Exhausted = []client.DeadLetter{{Emitter: "hook", Position: first.Position, State: "parked", Exhausted: true}}
}

func (in *Input) fault(target string, from, to int64) {
	in.Faults = append(in.Faults,
		history.Fault{ID: 9, Phase: history.Begin, T: from, Targets: []string{target}}, history.Fault{ID: 9, Phase: history.End, T: to})
}

// replayAllButLast records a finished replay of hook's whole log, which has sent nine of its ten events and has these other counts.
func (in *Input) replayAllButLast(job history.Job) {
	for n := 1; n < 10; n++ {
		in.again(n, 60*second)
	}

	job.State, job.Delivered = "done", 9
	job.Total = job.Delivered + job.Skipped + job.TooEarly
	in.Actions = []history.Action{{
		Kind:     history.DeliveredJob,
		From:     59 * second,
		To:       61 * second,
		Emitter:  "hook",
		Receiver: "hook",
		Job:      &job,
	}}
}

// replayAfterAPurge records a range that has sent the first event, which the destination had not kept before a purge.
func (in *Input) replayAfterAPurge() {
	in.again(1, 200*second)
	in.Attempts[0].Kept = false
	in.Actions = []history.Action{
		{Kind: history.DeliveredJob, From: 199 * second, To: 201 * second, Emitter: "hook", Receiver: "hook"},
		{Kind: history.Purge, From: 100 * second, To: 101 * second, Emitter: "hook"},
	}
}

// recoverOneOfTwo records a recovery whose replay has sent the first of two events, and has skipped the second.
func (in *Input) recoverOneOfTwo() {
	in.Recoveries = []Recovery{{
		Order:     "key",
		Selection: Selection{Tenants: []string{"acme"}},
		Events: []RecoveredEvent{
			{ID: "first", Trait: history.Trait{Key: "a", Tenant: "acme"}},
			{ID: "second", Trait: history.Trait{Key: "a", Tenant: "acme"}},
		},
		From:     second,
		Job:      history.Job{State: "done", Total: 2, Delivered: 1, Skipped: 1},
		Arrivals: map[string]int64{"first": 10 * second},
	}}
}

func (in *Input) recovery() *Recovery { return &in.Recoveries[0] }

// sendAfterAChange records an event that was sent as soon as a change had returned, and that arrived with the new settings.
func (in *Input) sendAfterAChange() {
	in.Changes = &Changes{
		Versions: []Version{{Label: "v0"}, {Label: "v1", Selection: Selection{From: second}}},
		Events: map[string]*ChangedEvent{
			"s e": {Trait: history.Trait{Type: "new"}, Sent: Moment{At: 2 * second, Version: 1}, AckedAt: 2 * second},
		},
		Attempts: []destination.Attempt{{At: 3 * second, Events: []string{"s e"}, HeaderLabel: "v1", URLLabel: "v1"}},
	}
}

// sendWithOldSettings is like sendAfterAChange, but the event arrives with the settings from before the change.
func (in *Input) sendWithOldSettings() {
	in.sendAfterAChange()
	in.Changes.Attempts[0].HeaderLabel, in.Changes.Attempts[0].URLLabel = "v0", "v0"
}

func (in *Input) changedEvent() *ChangedEvent { return in.Changes.Events["s e"] }

// starve lets n1 lead for 40 s, in which the log of n2 stays behind.
func (in *Input) starve() {
	in.Expect.FeedNanos = 30 * second
	for at := second; at <= 40*second; at += second {
		in.Observations = append(in.Observations,
			history.Observation{T: at, Node: "n1", Up: true, State: "leader", Term: 2, Commit: 16, Last: 16},
			history.Observation{T: at, Node: "n2", Up: true, State: "follower", Term: 3, Last: 9})
	}
}

// starveBesideAKill adds a fault to starve that is no excuse.
func (in *Input) starveBesideAKill() {
	in.starve()
	in.fault("n3", 15*second, 20*second)
	in.Faults[len(in.Faults)-2].Kind = "kill"
}

// changeObserved changes the observations of a node from the 20th second on.
func changeObserved(node string, change func(*history.Observation)) func(*Input) {
	return func(in *Input) {
		for i, o := range in.Observations {
			if o.Node == node && o.T >= 20*second {
				change(&in.Observations[i])
			}
		}
	}
}

// Each case plants a violation, and then gives the reason that makes the same evidence right.
func TestACheckOfFeaturesFailsUnlessThereIsAReason(t *testing.T) {
	forever := Selection{Until: math.MaxInt64, Tenants: []string{""}}
	late := func(in *Input) { in.hook().Prompt, in.Attempts[4].At = time.Second, 2*second }
	for name, c := range map[string]struct {
		check, says   string
		plant, excuse func(*Input)
	}{
		"a follower that stays behind, unless it gets some entries": {"followers", "the log of n2 ended at 9", (*Input).starve,
			changeObserved("n2", func(o *history.Observation) { o.Last++ })},
		"a follower that stays behind, unless it is down": {"followers", "the log of n2 ended at 9", (*Input).starve,
			changeObserved("n2", func(o *history.Observation) { o.Up = false })},
		"a follower that stays behind, unless a new term begins": {"followers", "n1 led term 2", (*Input).starve,
			changeObserved("n1", func(o *history.Observation) { o.Term = 4 })},
		"a follower that stays behind, unless the leader is gone": {"followers", "n1 led term 2", (*Input).starve,
			changeObserved("n1", func(o *history.Observation) { o.Up, o.State = false, "" })},
		"a follower that stays behind, unless a fault may cut it off": {"followers", "from 1s to 32s", (*Input).starveBesideAKill,
			func(in *Input) { in.Faults[len(in.Faults)-2].Kind = "partition" }},
		"another tenant's event": {"selection", "does not select", func(in *Input) {
			in.hook().Selections = []Selection{forever}
			in.give("w1-3", history.Trait{Tenant: "acme"})
		}, func(in *Input) {
			in.hook().Selections = append(in.hook().Selections, Selection{Until: math.MaxInt64})
		}},
		"poison that nobody forced": {"selection", "does not select", func(in *Input) {
			in.give("w1-3", history.Trait{Invalid: true})
			in.Actions = []history.Action{{Kind: history.Replay, Emitter: "hook", Receiver: "hook", Force: true}, {Emitter: "strict", Receiver: "strict", Force: true}}
		}, func(in *Input) {
			in.Actions = append(in.Actions, history.Action{Emitter: "files", Receiver: "files", Force: true})
		}},
		"a field that the transform leaves out": {"transforms", "none of its transforms", func(in *Input) {
			in.hook().Selections = []Selection{{Until: math.MaxInt64, Transform: Transform{LeavesOut: []string{"pad"}}}}
		}, func(in *Input) {
			in.hook().Selections = append(in.hook().Selections, Selection{Until: math.MaxInt64})
		}},
		"an event that joins a kept batch": {"transforms", "had kept without", func(in *Input) {
			in.hook().Kind = "webhook"
			in.hook().Selections = []Selection{{Until: math.MaxInt64}, {Transform: Transform{LeavesOut: []string{"pad"}, Strict: true}}}
			in.give("w1-3", history.Trait{Garbled: true})
			in.Attempts[4].WebhookID = in.Attempts[2].WebhookID
		}, func(in *Input) { in.Attempts[4].WebhookID = "its own" }},
		"an event that leaves its batch": {"ids", "and then in", func(in *Input) {
			const batch = "00112233445566778899aabbccddeeff"
			in.Attempts[2].Batch = batch
			in.again(2, second).Batch = batch + "-2"
		}, func(in *Input) { in.hook().SplitsBatches = true }},
		"an attempt before the event is due": {"delays", "was not due", func(in *Input) {
			in.hook().Timing.Delay = time.Hour
		}, func(in *Input) { in.hook().Timing.Delay = time.Millisecond }},
		"an attempt after the event has expired": {"expiry", "had expired by", func(in *Input) {
			in.hook().Timing.ExpireAfter = 20 * time.Second
			in.again(3, 30*second)
		}, func(in *Input) { in.hook().Timing.ExpireAfter = time.Minute }},
		"a discard before the event has expired": {"expiry", "had not expired", func(in *Input) {
			in.hook().Timing.ExpireAfter = 20 * time.Second
			in.Attempts[4].Kept = false
			in.DiscardCounts = []DiscardCount{{Emitter: "hook", By: 19 * second, Events: 1}}
		}, func(in *Input) { in.DiscardCounts[0].By = 21 * second }},
		"a duplicate at most once": {"at most once", "again", func(in *Input) {
			in.hook().AtMostOnce = true
			in.again(3, second)
		}, func(in *Input) { in.hook().AtMostOnce = false }},
		"a job that skips": {"jobs", "have not arrived", func(in *Input) {
			in.replayAllButLast(history.Job{Skipped: 1})
		}, func(in *Input) { in.Actions[0].Job.Skipped, in.Actions[0].Job.Gone = 0, 1 }},
		"a job that ends before its range does": {"jobs", "have not arrived", func(in *Input) {
			in.replayAllButLast(history.Job{})
		}, func(in *Input) { in.Actions[0].From = in.Ops[18].T }},
		"a job that takes a delivered event for a pending one": {"jobs", "have not arrived", func(in *Input) {
			in.replayAllButLast(history.Job{TooEarly: 1})
		}, func(in *Input) { in.again(10, 70*second) }},
		"a job that skips an invalid event": {"jobs", "have not arrived", func(in *Input) {
			in.replayAllButLast(history.Job{Skipped: 1})
			in.give("w1-10", history.Trait{Invalid: true})
		}, func(in *Input) { in.Actions[0].Job.Skipped, in.Actions[0].Job.Failed = 0, 1 }},
		"a job that gives up for no reason": {"jobs", "nothing rejected them", func(in *Input) {
			in.Actions = []history.Action{{Kind: history.LettersJob, From: 59 * second, Emitter: "hook", Receiver: "hook", Job: &history.Job{Total: 1, Failed: 1}}}
		}, func(in *Input) { in.again(1, 60*second).Status = 400 }},
		"a recovery that skips, unless the event is not selected": {"recoveries", "such as second", (*Input).recoverOneOfTwo,
			func(in *Input) { in.recovery().Events[1].Trait.Tenant = "globex" }},
		"a recovery that skips, unless the event is pending": {"recoveries", "such as second", (*Input).recoverOneOfTwo,
			func(in *Input) { in.recovery().Events[1].Trait.Trouble = history.Rejected }},
		"a recovery that sends too much": {"recoveries", "does not select", func(in *Input) {
			in.recoverOneOfTwo()
			in.recovery().Selection.Tenants = []string{"globex"}
		}, func(in *Input) { clear(in.recovery().Arrivals) }},
		"a recovery that gives up on an event that it should schedule": {"recoveries", "only 0 had a reason", func(in *Input) {
			in.recoverOneOfTwo()
			in.recovery().Job.Failed = 1
			in.recovery().Delay, in.recovery().Reschedule = 5*time.Second, true
		}, func(in *Input) { in.recovery().Reschedule = false }},
		"a recovery that sends an event early": {"recoveries", "was not due", func(in *Input) {
			in.recoverOneOfTwo()
			in.recovery().Delay, in.recovery().Arrivals["second"] = 5*time.Second, 2*second
		}, func(in *Input) { in.recovery().Delay = time.Second }},
		"a recovery that overtakes a pending event": {"recoveries", "has overtaken", func(in *Input) {
			in.recoverOneOfTwo()
			in.recovery().Events[0].Trait.Trouble = history.Rejected
			in.recovery().Arrivals = map[string]int64{"second": 10 * second}
		}, func(in *Input) { in.recovery().Events[1].Trait.Key = "b" }},
		"old settings, unless the change had not returned": {"changes", "accepted under v1", (*Input).sendWithOldSettings,
			func(in *Input) { in.changedEvent().Sent.Version = 0 }},
		"old settings, unless a rollback had begun": {"changes", "accepted under v1", func(in *Input) {
			in.sendWithOldSettings()
			in.Changes.Versions = append(in.Changes.Versions, Version{Label: "v0", Selection: Selection{From: 4 * second}})
		}, func(in *Input) { in.Changes.Versions[2].Selection.From = 3 * second }},
		"old settings for an event that only the new ones select": {"changes", "accepted under v1", func(in *Input) {
			in.sendWithOldSettings()
			in.changedEvent().Sent.Version = 0
			in.Changes.Versions[0].Selection.Types = []string{"old"}
		}, func(in *Input) { in.changedEvent().Trait.Type = "old" }},
		"old settings for a replay": {"changes", "replayed under v1", func(in *Input) {
			in.sendWithOldSettings()
			in.changedEvent().Sent = Moment{}
			in.changedEvent().Replayed = &Moment{At: 2 * second, Version: 1}
		}, func(in *Input) { in.changedEvent().Replayed.At = 4 * second }},
		"the URL of other settings": {"changes", "to the URL of v0", func(in *Input) {
			in.sendAfterAChange()
			in.changedEvent().Sent.Version = 0
			in.Changes.Attempts[0].URLLabel = "v0"
		}, func(in *Input) { in.Changes.Attempts[0].HeaderLabel = "v0" }},
		"the transform of other settings": {"changes", "without []", func(in *Input) {
			in.sendAfterAChange()
			in.Changes.Versions[1].Selection.Transform.LeavesOut = []string{"pad"}
		}, func(in *Input) { in.Changes.Attempts[0].Lacks = map[string][]string{"s e": {"pad"}} }},
		"the delay of old settings": {"changes", "before its delay", func(in *Input) {
			in.sendAfterAChange()
			in.Changes.Versions[1].Delay = 5 * time.Second
		}, func(in *Input) { in.changedEvent().Sent.Version = 0 }},
		"the selection of old settings": {"changes", "did not select", func(in *Input) {
			in.sendAfterAChange()
			in.Changes.Versions[1].Selection.Types = []string{"other"}
		}, func(in *Input) { in.changedEvent().Sent.Version = 0 }},
		"an event that follows a pause": {"changes", "was paused", func(in *Input) {
			in.sendAfterAChange()
			in.changedEvent().Sent.Paused, in.Changes.ResumedAt = true, 4*second
		}, func(in *Input) { in.Changes.ResumedAt = 3 * second }},
		"an at-most-once event that a change loses": {"changes", "never sent", func(in *Input) {
			in.sendAfterAChange()
			in.Changes.AtMostOnce, in.Changes.Attempts = true, nil
			in.Faults = nil
		}, func(in *Input) { in.fault("n1", second, 3*second) }},
		"a job out of order": {"order per key", "first after", func(in *Input) {
			in.again(2, second).Job = "j"
			in.again(1, 2*second).Job = "j"
		}, func(in *Input) { in.Attempts[len(in.Attempts)-1].Job = "another" }},
		"a paused emitter that sends": {"pauses", "was paused", func(in *Input) {
			in.again(1, 10*second)
			in.Actions = []history.Action{{Kind: history.Pause, Emitter: "hook", To: second, Until: 20 * second}}
		}, func(in *Input) { in.fault("n1", 0, second) }},
		"an action without a record": {"audit", "lacks", func(in *Input) {
			in.Actions, in.Final.Audited = []history.Action{{Reason: "step 1"}}, []string{"step 11"}
		}, func(in *Input) { in.Final.Audited = []string{"forced: step 1"} }},
		"a late event beside another emitter's outage": {"isolation", "had not reached hook", func(in *Input) {
			late(in)
			in.fault("strict", 0, second)
		}, func(in *Input) { in.Faults[1].Targets = []string{"hook"} }},
		"a late event of a healthy key": {"isolation", "had not reached hook", func(in *Input) {
			late(in)
			in.give("w1-2", history.Trait{Key: "a", Trouble: history.Failing})
			in.give("w1-3", history.Trait{Key: "b"})
		}, func(in *Input) { in.give("w1-3", history.Trait{Key: "a"}) }},
		"a retry before Retry-After": {"waits", "was told", func(in *Input) {
			in.hook().BackoffMax, in.Attempts[0].RetryAfter = time.Minute, 3*time.Second
			in.again(1, second)
		}, func(in *Input) { in.hook().BackoffMax = time.Second }},
		"a rejected event that is sent again": {"rejections", "although it was rejected", func(in *Input) {
			in.again(1, 100*second).Status = 400
			in.again(1, 200*second)
		}, func(in *Input) {
			retry := history.Action{Kind: history.Retry, Channel: in.hook().Channel, Emitter: "hook", From: 199 * second, To: 199 * second}
			in.Actions = append(in.Actions, retry)
		}},
		"a rejected event of a batch that is sent again, unless the response was lost": {"rejections", "although it was rejected", func(in *Input) {
			rejected := in.again(1, 100*second)
			rejected.Status, rejected.Failed = 200, map[string]int{rejected.Events[0]: 400}
			in.again(1, 200*second)
		}, func(in *Input) { in.Attempts[len(in.Attempts)-2].Status = 0 }},
		"an event that is exhausted one attempt early": {"exhausted", "after only", func(in *Input) {
			in.exhaustFirst(FourAttempts)
			for i := range int64(8) {
				in.again(1, i*second).Status = 500
			}
		}, func(in *Input) { in.again(1, 9*second).Status = 500 }},
		"an event that is exhausted before its time": {"exhausted", "after only", func(in *Input) {
			in.exhaustFirst(Seconds)
			in.again(1, 26*second).Status = 500
		}, func(in *Input) { in.again(1, 30*second).Status = 500 }},
		"a purged event that is sent": {"purges", "was purged", func(in *Input) {
			in.Actions = []history.Action{{Kind: history.Purge, Emitter: "hook", From: 100 * second, To: 101 * second}}
			in.again(1, 200*second)
		}, func(in *Input) { in.Actions[0].Type = "another" }},
		"a purged event that a range sends, unless it asks for it": {"discards", "a job sent", (*Input).replayAfterAPurge,
			func(in *Input) { in.Actions[0].IncludeCancelled = true }},
		"a purged event that a range sends, unless it was delivered": {"discards", "a job sent", (*Input).replayAfterAPurge,
			func(in *Input) { in.Attempts[0].Kept = true }},
		"an expired event that a range sends": {"discards", "had expired", func(in *Input) {
			in.replayAfterAPurge()
			in.Actions = in.Actions[:1]
			in.hook().Timing.ExpireAfter = 20 * time.Second
		}, func(in *Input) { in.Actions[0].BelowLevel2 = true }},
		"a discarded dead letter that is sent": {"discards", "discarded", func(in *Input) {
			first := gather(in.Ops).due(in.hook().Channel)[0]
			in.Actions = []history.Action{{Kind: history.Discard, Emitter: "hook", From: 100 * second, To: 101 * second, Letters: []string{first.Position}}}
			in.again(1, 200*second)
		}, func(in *Input) { in.Actions[0].To = math.MaxInt64 }},
		"a range that leaves out fewer events than were discarded": {"discards", "left out fewer", func(in *Input) {
			in.replayAllButLast(history.Job{Skipped: 1})
			in.Actions[0].DiscardedBefore = 1
		}, func(in *Input) { in.Actions[0].IncludeCancelled = true }},
		"a batch that a purge has made smaller": {"purges", "but without", func(in *Input) {
			in.Actions = []history.Action{{Kind: history.Purge, Emitter: "hook", From: 100 * second, To: 101 * second}}
			in.again(1, second)
			in.Attempts[0].Events = slices.Concat(in.Attempts[0].Events, in.Attempts[2].Events)
		}, func(in *Input) { in.Attempts[len(in.Attempts)-1].Batch = "another" }},
		"a batch that has lost an event, unless a purge has named that one": {"purges", "but without", func(in *Input) {
			in.Actions = []history.Action{{Kind: history.Purge, Emitter: "hook", To: math.MaxInt64, Event: "another"}}
			in.again(1, second)
			in.Attempts[0].Events = slices.Concat(in.Attempts[0].Events, in.Attempts[2].Events)
		}, func(in *Input) { in.Actions[0].Event = in.Attempts[2].Events[0] }},
		"a batch that has gained an event": {"purges", "and added", func(in *Input) {
			in.Actions = []history.Action{{Kind: history.Purge, Emitter: "hook", To: math.MaxInt64}}
			in.again(1, second).Events = slices.Concat(in.Attempts[0].Events, in.Attempts[2].Events)
		}, func(in *Input) { in.Attempts[len(in.Attempts)-1].Batch = "another" }},
		"too many attempts at once": {"bounds", "its concurrency is 1", func(in *Input) {
			in.hook().BatchEvents, in.hook().Concurrency = 1, 1
			in.again(1, second).Until = 3 * second
			in.again(2, 2*second)
		}, func(in *Input) { in.hook().Concurrency = 2 }},
		"an event that overtakes": {"order per key", "first after", func(in *Input) {
			in.Attempts[0].Kept, in.Attempts[0].Status = false, 400
			*in.again(1, second) = good().Attempts[0]
		}, func(in *Input) { in.hook().GivesUp = true }},
	} {
		t.Run(name, func(t *testing.T) {
			in := good()
			result := func() Result {
				checks := Judge(in).Checks
				return checks[slices.IndexFunc(checks, func(r Result) bool { return r.Name == c.check })]
			}
			c.plant(&in)
			require.Contains(t, fmt.Sprint(result().Violations), c.says)
			c.excuse(&in)
			require.Empty(t, result().Violations)
		})
	}
}

func TestDeliveredEventsMustOutliveAllOfTheFirstDisks(t *testing.T) {
	in := good()
	for node, l := range in.Logs {
		l.Entries = l.Entries[5:]
		in.Faults = append(in.Faults, history.Fault{Kind: "lost-disk", Phase: history.Begin, Targets: []string{node}})
	}
	in.final("n2", "orders", func(s []history.Seen) []history.Seen { return s[1:] })

	require.Contains(t, fmt.Sprint(checkSetOf(in).Violations), "lost (prefix)")
}

func TestOnlyAnEventThatHasExpiredMayBeGone(t *testing.T) {
	for gone, want := range map[int]Status{2: Pass, 3: Fail} {
		in := good()
		in.Expect.Expired = in.Ops[4].T // when the third event was sent
		in.final("n2", "orders", func(s []history.Seen) []history.Seen { return s[gone:] })
		require.Equal(t, want, checkSetOf(in).Status, "without the first %d events", gone)
	}
}

func TestAnOldEventThatCommitsLateExcusesNoYoungerOne(t *testing.T) {
	in := good()
	in.Expect.Expired = in.Ops[4].T
	in.Ops[18].T = in.Ops[0].T // the tenth event was first sent with the first
	in.final("n2", "orders", func(s []history.Seen) []history.Seen { return s[3:] })
	require.Equal(t, Fail, checkSetOf(in).Status)
}

// A source's acknowledgement has no position.
func TestOnlyAnOldEventOfASourceMayBeGone(t *testing.T) {
	for gone, want := range map[int]Status{0: Pass, 5: Fail} {
		in := good()
		in.Expect.Expired = in.Ops[4].T
		in.Ops[2*gone+1].Acks = nil
		in.final("n2", "orders", func(s []history.Seen) []history.Seen { return slices.Delete(s, gone, gone+1) })
		require.Equal(t, want, checkSetOf(in).Status, "without event %d", gone+1)
	}
}

func TestAnEventOfASourceMayExpireAfterAReaderSawIt(t *testing.T) {
	in := good()
	in.Expect.Expired = in.Ops[4].T
	in.Ops[3].Acks = nil // the second event
	seen := gather(in.Ops).stored("orders")
	in.add("reader", history.Op{F: history.Tail, Channel: "orders"}, history.OK, history.Op{Seen: seen})
	for _, node := range []string{"n1", "n2"} {
		in.final(node, "orders", func(s []history.Seen) []history.Seen { return s[2:] })
	}
	require.Empty(t, Judge(in).Why)
}
