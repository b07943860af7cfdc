package main

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"penstock/jepsen/client"
	"penstock/jepsen/history"
)

// kind is one kind of step.
type kind struct {
	name string
	// targets returns none if the kind does not suit the plan. A name may be there twice, to be drawn more often.
	targets func(plan) []string
	// do returns when the fault has ended.
	do func(*action)
	// serial steps take turns, because Penstock promises to survive only one of them at a time (P2).
	serial bool
	// An alone step waits until all others have ended, and no other begins before its end.
	alone bool
	// A first step runs before the clients begin, whatever its time.
	first bool
	// A last step runs after all others have ended, while the clients still work. A run takes only one.
	last bool
	// An epilogue step runs after the evidence of all other steps has been gathered, whatever its time.
	epilogue bool
	// A harmless step is no excuse for a late delivery.
	harmless bool
}

func allKinds() []kind {
	return slices.Concat(machineFaults, []kind{clockFault, overtakeFault, cutLogFault, checkpointFault, changesKind, incidentKind, successionKind, quietKind, unpinKind, beginParkingKind}, memberFaults, degradations, interruptions, destinationFaults, operatorActions, recoveries, rollbacks)
}

func kindOf(name string) kind {
	all := allKinds()
	i := slices.IndexFunc(all, func(k kind) bool { return k.name == name })
	if i < 0 {
		panic("the plan has a step of the unknown kind " + name)
	}
	return all[i]
}

// action is a running step.
type action struct {
	*run
	step
	dice
	// ctx ends if the step takes longer than all faults together could explain.
	ctx   context.Context
	id    int
	hosts []*host // the targets, unless the target is an emitter or a channel
}

// stepGracePeriod is how long a step may take after the end of the plan.
const stepGracePeriod = 4 * time.Minute

// takeFirstSteps lets the followers catch up after each step, so that the next fault can't hide one that is left behind.
func (r *run) takeFirstSteps() {
	for i, s := range r.plan.Steps {
		if k := kindOf(s.Kind); k.first && !r.failed() {
			r.take(k, s, i+1)
			r.within("followers caught up", healthTimeout, r.caughtUp)
		}
	}
}

// takeSteps takes all other steps, and returns when the last one has ended.
func (r *run) takeSteps() {
	var running sync.WaitGroup
	began := time.Now()
	end := began.Add(r.plan.Time)
	turn := make(chan struct{}, 1) // held by the running serial step

	for i, s := range r.plan.Steps {
		k := kindOf(s.Kind)
		if k.epilogue {
			continue
		}

		time.Sleep(time.Until(began.Add(s.At)))
		switch {
		case r.failed(), k.first, k.last:
		case k.alone:
			running.Wait()
			r.take(k, s, i+1)
			began = began.Add(s.For) // so that the steps that had to wait don't all begin at once
		case k.serial:
			running.Go(func() {
				select {
				case turn <- struct{}{}:
					r.take(k, s, i+1)
					<-turn
				default: // skip it, because queued steps would outlast the writers
				}
			})
		default:
			running.Go(func() { r.take(k, s, i+1) })
		}
	}

	running.Wait()
	time.Sleep(time.Until(end))

	if i := slices.IndexFunc(r.plan.Steps, func(s step) bool { return kindOf(s.Kind).last }); i >= 0 && !r.failed() {
		r.take(kindOf(r.plan.Steps[i].Kind), r.plan.Steps[i], i+1)
	}
}

func (r *run) take(k kind, s step, id int) {
	ctx, cancel := context.WithTimeout(context.Background(), r.plan.Time+stepGracePeriod)
	defer cancel()

	a := &action{run: r, step: s, dice: newDice(s.Seed), ctx: ctx, id: id}
	a.hosts = a.resolve(s.Target)
	if !k.harmless {
		a.log(history.Begin, "")
		defer a.log(history.End, "")
	}

	k.do(a)
}

// resolve finds the nodes that a target means now. Without a leader or an owner, it takes any node.
func (a *action) resolve(target string) []*host {
	name := target
	switch name {
	case "all":
		return a.run.hosts
	case "leader":
		name = a.observer.Leader()
	case "owner":
		name = a.someOwner()
	}

	for _, h := range a.run.hosts {
		if h.name == name || h.nodeID() == name {
			return []*host{h}
		}
	}
	if name == target {
		return nil
	}
	return []*host{pick(a.dice, a.run.hosts...)}
}

// someOwner prefers the owner of the emitter on which the previous step has acted, and then that of a crash loop.
func (a *action) someOwner() string {
	name := a.plan.Steps[max(a.id-2, 0)].Target
	if a.plan.channelOf(name) == "" {
		name = crashLoopEmitter
	}
	if a.plan.channelOf(name) == "" {
		name = pick(a.dice, anyEmitter(a.plan)...)
	}

	ctx, cancel := context.WithTimeout(a.ctx, 100*time.Millisecond)
	defer cancel()
	return a.rowOf(ctx, name).Owner
}

// rowOf returns the zero value if the cluster does not respond.
func (r *run) rowOf(ctx context.Context, emitter string) client.LedgerRow {
	l, _ := r.anyClient().Ledger(ctx, r.plan.channelOf(emitter))
	if i := slices.IndexFunc(l.Emitters, func(row client.LedgerRow) bool { return row.Emitter == emitter }); i >= 0 {
		return l.Emitters[i]
	}
	return client.LedgerRow{}
}

func (a *action) log(phase, detail string) {
	targets := []string{a.Target}
	if a.hosts != nil {
		targets = nil
		for _, h := range a.hosts {
			targets = append(targets, h.name)
		}
	}

	a.note(history.Fault{Phase: phase, ID: a.id, Kind: a.Kind, Targets: targets, Detail: detail})
}

// confirm records that the step has had its effect. Only confirmed steps count in the totals.
func (a *action) confirm(format string, args ...any) {
	a.log(history.Confirmed, fmt.Sprintf(format, args...))
}

// lasting lets the step's time pass, and then calls each of the functions.
func (a *action) lasting(ends ...func()) {
	time.Sleep(a.For)
	for _, end := range ends {
		end()
	}
}

// until calls try until it succeeds. If the step times out first, it records a violation and returns false.
func (a *action) until(what string, try func(context.Context) error) bool {
	err := poll(a.ctx, try)
	if err != nil {
		a.violation(a.Target, "%s: %s: %v", a.Kind, what, err)
	}
	return err == nil
}

// poll calls try until it succeeds or ctx ends. It prefers to return the last error from before ctx ended.
func poll(ctx context.Context, try func(context.Context) error) (last error) {
	for {
		err := try(ctx)
		if err == nil || (ctx.Err() != nil && last == nil) {
			return err
		}
		if ctx.Err() != nil {
			return last
		}

		last = err
		time.Sleep(500 * time.Millisecond)
	}
}
