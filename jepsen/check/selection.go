package check

import (
	"math"

	"penstock/jepsen/history"
)

// checkSelection verifies that an event reaches only emitters that select it, and that an invalid event reaches none
// unless an operator forces it, as poison or in a range. Other poison needs only a replay, which may use a later selection than the
// first delivery.
func checkSelection(in Input, f *facts) *Result {
	r := newResult("selection")
	judge := func(e EmitterInfo, event string, at int64) {
		v := f.fateOf(e.Channel, event)
		r.Numbers["events"]++
		if e.first(v)&sends != 0 {
			return
		}

		replayed := in.acted(func(a history.Action) bool {
			again := e.first(v)&poisons != 0 || a.Emitter != e.Name || a.Kind == history.DeliveredJob
			if a.Receiver != e.Name || a.From > at || !again {
				return false
			}
			return (a.Force || !v.trait.Invalid) && e.decide(v.trait, v.sentAt, at)&sends != 0
		})
		if !replayed {
			r.fail("%s got %s %+v, which it does not select", e.Name, event, v.trait)
		}
	}

	for _, a := range in.Attempts {
		if e, judged := in.emitter(a.Emitter); judged {
			for _, event := range a.Events {
				judge(e, event, in.since(a.At))
			}
		}
	}

	for _, file := range in.Final.Files {
		if e, judged := in.emitter(file.Emitter); judged {
			for _, event := range file.Events {
				judge(e, event, math.MaxInt64)
			}
		}
	}

	return r
}

// filteredBetween returns how many of a channel's events the ledger must count as filtered at an emitter, and how many it may.
func filteredBetween(in Input, f *facts, e EmitterInfo) (least, most uint64) {
	replayed := in.acted(func(a history.Action) bool {
		return a.Emitter == e.Name && (a.Kind == history.Replay || a.Kind == history.LettersJob)
	})
	due := f.due(e.Channel)
	for _, s := range due {
		v := f.fates[key{e.Channel, s.Source, s.ID}]
		switch w := e.first(v); {
		case v == nil && e.Selections == nil:
		case w == filters && !e.Passing:
			least++
			most++
		case w&filters != 0, replayed && w&poisons != 0 && e.decide(v.trait, v.sentAt, math.MaxInt64)&filters != 0:
			most++
		}
	}

	if _, counted := f.counted(e.Channel); e.Selections != nil {
		most += counted - uint64(len(due))
	}
	return least, most
}

// checkAtMostOnce verifies that an at-most-once emitter never sends an event twice, whatever the outcome of the first
// attempt.
func checkAtMostOnce(in Input, _ *facts) *Result {
	r := newResult("at most once")
	sent := map[string]bool{}
	for _, a := range in.Attempts {
		if e, _ := in.emitter(a.Emitter); !e.AtMostOnce {
			continue
		}

		for _, event := range a.Events {
			if sent[a.Emitter+" "+event] {
				r.fail("%s got %s again at %v", a.Emitter, event, round(in.since(a.At)))
			}
			sent[a.Emitter+" "+event] = true
		}
	}

	r.Numbers["events"] = int64(len(sent))
	return r.compared(len(sent), true, "no channel of the workload is at-most-once")
}
