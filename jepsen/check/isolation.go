package check

import (
	"cmp"
	"math"
	"net/http"
	"slices"
	"strings"
	"time"

	"penstock/jepsen/destination"
	"penstock/jepsen/history"
)

// recovery is the time after a fault in which leaders, owners and backlogs may still be settling.
const recovery = int64(30 * time.Second)

// faultSpans returns the faults that may delay an emitter, each with its recovery, sorted by their start. A fault
// whose target is an emitter delays no other. With "", only the faults of nodes count.
func faultSpans(in Input, emitter string) (all []span) {
	own, _ := in.emitter(emitter)
	ends := map[int]int64{}
	for _, f := range in.Faults {
		if f.Phase == history.End {
			ends[f.ID] = f.T
		}
	}

	for _, f := range in.Faults {
		if f.Phase != history.Begin {
			continue
		}

		end := cmp.Or(ends[f.ID], math.MaxInt64/4)
		if target, ofEmitter := in.emitter(strings.Join(f.Targets, " ")); !ofEmitter {
			all = append(all, span{f.T, end + recovery})
		} else if target.Name == emitter { // a backoff that began during the fault can be longer than the fault
			backoff := 2 * int64(own.BackoffMax)
			if parks := own.Ordered && !own.GivesUp; !parks { // a parked event waits for the longest backoff at once
				backoff = min(backoff, 2*(end-f.T))
			} else if mayNeedOperator(own, f) {
				end = math.MaxInt64 / 4
			}
			all = append(all, span{f.T, end + recovery + backoff})
		}
	}

	slices.SortFunc(all, func(a, b span) int { return cmp.Compare(a.from, b.from) })
	return all
}

// mayNeedOperator reports whether a fault can leave the keys of an emitter parked until an operator acts, because their events
// are rejected or exhaust a short budget.
func mayNeedOperator(e EmitterInfo, f history.Fault) bool {
	failsAttempts := slices.Contains([]string{"outage", "dest-hang", "dest-no-response", "dest-limit"}, f.Kind)
	return f.Kind == "dest-reject" || (failsAttempts && e.Budget != Days)
}

func overlaps(busy []span, from, to int64) bool {
	return slices.ContainsFunc(busy, func(s span) bool { return s.from <= to && from <= s.to })
}

// checkIsolation verifies that failures stay contained. While some events, keys, emitters or channels fail, all healthy
// events must still be acknowledged and arrive in time.
func checkIsolation(in Input, f *facts) *Result {
	r := newResult("isolation")
	if !slices.ContainsFunc(in.Emitters, func(e EmitterInfo) bool { return e.Prompt > 0 }) {
		return r.leaveOut("the workload states no time for a delivery")
	}

	checkResponses(r, in, f)

	arrivals := map[string]int64{}
	for _, a := range slices.Backward(in.Attempts) {
		for _, event := range a.KeptEvents() {
			arrivals[a.Emitter+" "+event] = in.since(a.At)
		}
	}

	for _, e := range in.Emitters {
		if e.Prompt > 0 {
			checkArrivals(r, in, f, e, arrivals)
		}
	}

	return r.compared(int(r.Numbers["deliveries"]), true, "the faults left no calm time")
}

// checkResponses verifies that writes fail only during a fault or a change of the spec.
func checkResponses(r *Result, in Input, f *facts) {
	busy := faultSpans(in, "")
	for _, op := range f.ops {
		sent := f.pairs[opKey{op.Client, op.Seq}].invoke
		failedWrite := op.F == history.Write && op.Type != history.Invoke && op.Type != history.OK
		if !failedWrite || sent == nil || overlaps(busy, sent.T, op.T) {
			continue
		}

		prompt := slices.ContainsFunc(in.Emitters, func(e EmitterInfo) bool { return e.Channel == op.Channel && e.Prompt > 0 })
		changing := in.acted(func(a history.Action) bool {
			return a.Kind == history.Spec && a.Channel == op.Channel && a.From <= op.T && sent.T <= a.To
		})

		if prompt && !changing && op.Status != http.StatusUnauthorized && !in.Expect.Bucket { // a standby rejects every write
			r.fail("%s rejected a write to %s at %v, when no fault acted: %s", op.Node, op.Channel, round(op.T), op.Error)
		}
	}
}

// checkArrivals verifies that healthy events arrive within e.Prompt, unless a fault interferes.
func checkArrivals(r *Result, in Input, f *facts, e EmitterInfo, arrivals map[string]int64) {
	busy := faultSpans(in, e.Name)
	for _, s := range f.due(e.Channel) {
		v := f.fates[key{e.Channel, s.Source, s.ID}]
		if v == nil || v.ok == 0 || e.first(v) != sends {
			continue
		}
		keyTroubled := f.troubled[e.Channel+" "+v.trait.Key] && v.trait.Key != ""
		if keyTroubled || v.trait.Trouble != "" {
			continue
		}

		due := v.ackedAt + int64(e.Prompt)
		if overlaps(busy, v.sentAt, due) {
			continue
		}

		r.Numbers["deliveries"]++
		if at, arrived := arrivals[e.Name+" "+s.Source+" "+s.ID]; !arrived || at > due {
			r.fail("%s, acknowledged at %v, had not reached %s %v later, although no fault acted on it", s.ID, round(v.ackedAt), e.Name, e.Prompt)
		}
	}
}

// inFlight is how long after a response an attempt may arrive that began before it.
const inFlight = int64(50 * time.Millisecond)

// checkWaits verifies that Retry-After holds back an event and its key, also across a restart or a move. It looks only
// at first attempts, because the 429 of a replay need not delay new events.
func checkWaits(in Input, f *facts) *Result {
	r := newResult("waits")
	tried, busy := map[string]bool{}, faultSpans(in, "")
	for i, a := range in.Attempts {
		e, _ := in.emitter(a.Emitter)
		first := !tried[a.Emitter+" "+a.Events[0]]
		for _, event := range a.Events {
			tried[a.Emitter+" "+event] = true
		}

		v, responded := f.fateOf(e.Channel, a.Events[0]), in.since(a.Until)
		emitterWaits := !e.AtMostOnce && e.BackoffMax != 0 && e.Budget != Seconds
		if a.RetryAfter == 0 || !first || !emitterWaits || e.first(v) != sends {
			continue
		}
		operatorActed := in.mayBeCopy(a) || in.discarded(e.Name) > 0
		if operatorActed || overlaps(busy, v.sentAt, responded+int64(time.Second)) {
			continue
		}

		r.Numbers["waits"]++
		until := a.Until + int64(min(a.RetryAfter, e.BackoffMax))*9/10
		for _, next := range in.Attempts[i+1:] {
			if next.At >= until {
				break
			}
			if next.Emitter != a.Emitter || next.At <= a.Until+inFlight || !sharesKey(f, e, a, next) {
				continue
			}

			mayBeReplay := in.mayBeCopy(next) || in.replaysByID(e.Name, in.since(next.At))
			mayBePurged := slices.ContainsFunc(in.purgesOf(e.Name), func(p history.Action) bool { return p.From <= in.since(next.At) })
			if !mayBeReplay && !mayBePurged && !mayNotKnowTheWait(in, e, a, next) {
				r.fail("%s was told at %v to wait %v with %s, and sent %v after %v", e.Name, round(responded), a.RetryAfter, a.Events[0], next.Events, round(next.At-a.Until))
			}
		}
	}

	return r.compared(int(r.Numbers["waits"]), true, "no destination asked for a wait")
}

// mayNotKnowTheWait reports whether the emitter has started anew between two attempts at different events. Without an
// order, it may send one before it has read the other, which has the wait.
func mayNotKnowTheWait(in Input, e EmitterInfo, told, next destination.Attempt) bool {
	return !e.Ordered && !slices.Contains(next.Events, told.Events[0]) && in.acted(func(a history.Action) bool {
		return (a.Kind == history.Pause || a.Kind == history.Spec) && a.Channel == e.Channel && a.From <= in.since(next.At) && in.since(told.At)-inFlight <= a.To
	})
}

func sharesKey(f *facts, e EmitterInfo, a, b destination.Attempt) bool {
	held := commonKey(f, e, a)
	return slices.Contains(b.Events, a.Events[0]) || (held != "" && held == commonKey(f, e, b))
}

// commonKey returns the key that all events of a batch share. It returns "" for a batch with several keys, which neither
// blocks other batches nor is blocked by them.
func commonKey(f *facts, e EmitterInfo, a destination.Attempt) (key string) {
	for _, event := range a.Events {
		v := f.fateOf(e.Channel, event)
		if v == nil || (key != "" && key != v.trait.Key) {
			return ""
		}
		key = v.trait.Key
	}
	return key
}

// outlives reports whether the process that sent an attempt ended before the response.
func outlives(in Input, a destination.Attempt, f history.Fault) bool {
	return f.Phase == history.Exited && in.since(a.At)-inFlight <= f.T && f.T <= in.since(a.Until) && slices.Contains(f.Targets, a.From)
}

// checkBounds verifies the limits that a destination can count: the events in an attempt, and the attempts of one
// process at a time.
func checkBounds(in Input, f *facts) *Result {
	r := newResult("bounds")
	running := map[string][]int64{} // by emitter and node: when each running attempt ends
	for _, a := range in.Attempts {
		e, _ := in.emitter(a.Emitter)
		if e.BatchEvents == 0 || in.mayBeCopy(a) {
			continue
		}

		r.Numbers["attempts"]++
		if len(a.Events) > e.BatchEvents {
			r.fail("%s sent %d events in one attempt, and batch.events is %d", e.Name, len(a.Events), e.BatchEvents)
		}

		if in.replaysByID(e.Name, in.since(a.At)) || slices.ContainsFunc(in.Faults, func(f history.Fault) bool { return outlives(in, a, f) }) {
			continue
		}

		sender := a.Emitter + " " + a.From
		running[sender] = append(slices.DeleteFunc(running[sender], func(end int64) bool { return end <= a.At+int64(time.Millisecond) }), a.Until)
		probes := min(f.tries[e.Name].rejected, 2) // each of the two breakers may send one beside the others
		if n := len(running[sender]); n > e.Concurrency+probes {
			r.fail("%s had %d attempts running at %v, and its concurrency is %d", sender, n, round(in.since(a.At)), e.Concurrency)
		}
	}

	return r.compared(int(r.Numbers["attempts"]), true, "the workload states no bounds")
}
