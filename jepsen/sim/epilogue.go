package main

import (
	"context"
	"path/filepath"
	"slices"
	"time"

	"penstock/jepsen/check"
	"penstock/jepsen/history"
	"penstock/jepsen/workload"
)

// playEpilogue starts the cluster again after its evidence has been gathered, takes the steps that lose acknowledged events by
// design, and adds their evidence. No other check has to excuse those losses, and the run before takes the same course without them.
func (r *run) playEpilogue(in *check.Input) {
	isEpilogue := func(s step) bool { return kindOf(s.Kind).epilogue }
	isLate := func(l check.Liveness) bool { return !l.OK }
	if !slices.ContainsFunc(r.plan.Steps, isEpilogue) || r.failed() || slices.ContainsFunc(r.final.Liveness, isLate) {
		return
	}

	// Steps ask the observer for the leader. No check reads these observations, because indexes and terms are going to repeat.
	ctx, stopObserving := context.WithCancel(context.Background())
	defer stopObserving()
	r.observer = workload.NewObserver(r.clock, made(history.Create[history.Observation](filepath.Join(r.dir, "epilogue.jsonl"))))
	for i, h := range r.hosts {
		h.release()
		go r.observer.Follow(ctx, r.clients[i], time.Second)
	}

	for i, s := range r.plan.Steps {
		if isEpilogue(s) && !r.failed() && r.within("all healthy for the epilogue", healthTimeout, r.healthyAtHighestLevel) {
			r.take(kindOf(s.Kind), s, i+1)
		}
	}

	for _, h := range r.hosts {
		h.hold(func() { h.cutPower(0, 0) })
	}

	in.Rollbacks = r.rollbacks
	in.Final.Liveness = r.final.Liveness

	// Other checks excuse what happens until a fault has ended, so they get only the results of these steps.
	r.events.Lock()
	defer r.events.Unlock()
	for _, f := range r.events.faults[len(in.Faults):] {
		if f.Phase == history.Violation || f.Phase == history.Confirmed {
			in.Faults = append(in.Faults, f)
		}
	}
}
