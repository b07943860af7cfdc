//go:build linux

package nemesis

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"penstock/jepsen/control"
	"penstock/jepsen/history"
)

// Bounds on single actions, beyond their hold time.
const (
	beginTimeout  = 60 * time.Second
	endTimeout    = 60 * time.Second
	healthTimeout = 60 * time.Second
	claimTimeout  = 20 * time.Second // for nodes that another fault holds

	retryRounds = 2
	retryHold   = 5 * time.Second
)

// failoverTime is how long a fault waits for the other nodes to replace a leader, at the default cluster.heartbeat.
const failoverTime = 4 * time.Second

// Run executes the plan. Any kind that was never confirmed then gets two more tries on its own. Run returns
// once all faults are undone, even if ctx ends early.
func Run(ctx context.Context, env *Env, windows []Window) error {
	confirmed := watchConfirmed(env)
	id, ok := plan(ctx, env, windows)

	for round := 0; ok && round < retryRounds; round++ {
		for _, kind := range planned(windows) {
			if confirmed(kind) || ctx.Err() != nil {
				continue
			}

			id++
			salt := uint64(0)
			if len(windows) > 0 && len(windows[0].Steps) > 0 {
				salt = windows[0].Steps[0].Salt
			}
			one(ctx, env, Step{Window: len(windows) + round, Kind: kind, Hold: retryHold, Salt: salt + uint64(id)}, id)
		}
	}
	return nil
}

// watchConfirmed wraps env.Log, and returns a function that reports whether a kind has been confirmed since.
func watchConfirmed(env *Env) func(kind string) bool {
	var mu sync.Mutex
	seen, log := map[string]bool{}, env.Log
	env.Log = func(f history.Fault) {
		if f.Phase == history.Confirmed || f.Phase == history.Violation { // a violation also proves that the fault acted
			mu.Lock()
			seen[f.Kind] = true
			mu.Unlock()
		}
		log(f)
	}

	return func(kind string) bool {
		mu.Lock()
		defer mu.Unlock()
		return seen[kind]
	}
}

// planned lists the kinds of a plan in the order of their first steps.
func planned(windows []Window) []string {
	var kinds []string
	for _, w := range windows {
		for _, s := range w.Steps {
			if !slices.Contains(kinds, s.Kind) {
				kinds = append(kinds, s.Kind)
			}
		}
	}
	return kinds
}

// plan carries out the windows; ok is false when nodes did not come back, so that no further fault makes sense.
func plan(ctx context.Context, env *Env, windows []Window) (id int, ok bool) {
	start := time.Now()
	for _, w := range windows {
		if !until(ctx, start.Add(w.Start)) {
			break
		}

		var wg sync.WaitGroup
		for _, step := range w.Steps {
			if !until(ctx, start.Add(step.At)) {
				break
			}
			id++
			n := id
			wg.Go(func() { one(ctx, env, step, n) })
		}
		wg.Wait()

		if damaging(w) {
			if err := healthy(ctx, env); err != nil && ctx.Err() == nil {
				env.Log(history.Fault{
					T:      env.Clock.Now(),
					Phase:  history.Note,
					Kind:   "plan",
					Detail: "no further faults: not all nodes came back: " + err.Error(),
				})
				return id, false
			}
		}

		if late := time.Since(start.Add(w.End)); late > 0 {
			start = start.Add(late) // an overrun delays the remaining windows
		}
	}
	return id, true
}

func damaging(w Window) bool {
	for _, s := range w.Steps {
		if f, _ := Find(s.Kind); f.Damage {
			return true
		}
	}
	return false
}

func healthy(ctx context.Context, env *Env) error {
	ctx, cancel := context.WithTimeout(ctx, healthTimeout)
	defer cancel()
	return env.Healthy(ctx)
}

// until sleeps until t. It returns false if ctx ends first.
func until(ctx context.Context, t time.Time) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(time.Until(t)):
		return true
	}
}

// one carries out one activation: claim, begin, hold, end, undo.
func one(ctx context.Context, env *Env, step Step, id int) {
	fault, _ := Find(step.Kind)
	a := &Action{
		Env:    env,
		ID:     id,
		Kind:   step.Kind,
		Window: step.Window,
		Hold:   step.Hold,
		Rand:   rand.New(rand.NewPCG(step.Salt, 1)),
	}

	if fault.Damage || fault.Degrades {
		if err := healthy(ctx, env); err != nil {
			a.log(history.Note, "left out: not all nodes were healthy before it: %v", err)
			return
		}
	}

	if n := howMany(fault.Nodes, len(env.Cluster.Nodes()), a.Rand); n > 0 {
		want := ""
		if fault.Leader && a.Rand.IntN(2) == 0 {
			want = env.Leader()
		}

		deadline := time.Now().Add(claimTimeout)
		for {
			a.Nodes = env.claim(a.Rand, n, want)
			if a.Nodes != nil {
				break
			}
			if time.Now().After(deadline) || !until(ctx, time.Now().Add(100*time.Millisecond)) {
				a.log(history.Note, "left out: too few nodes are free")
				return
			}
		}
		defer env.release(a.Nodes)
	}

	a.log(history.Begin, "hold %v", step.Hold.Round(time.Millisecond))
	defer func() {
		for _, f := range a.withdraw {
			f()
		}
	}()

	// A fault must be undone even if the run is cancelled, so each step has its own timeout.
	detached := context.WithoutCancel(ctx)
	if err := a.attempt(detached, max(beginTimeout, fault.Bound), fault.begin); err != nil {
		a.log(history.Error, "begin: %v", err)
	} else {
		until(ctx, time.Now().Add(step.Hold))
		if fault.end != nil {
			if err := a.attempt(detached, endTimeout, fault.end); err != nil {
				a.log(history.Error, "end: %v", err)
			}
		}
	}

	if err := a.undoAll(detached); err != nil {
		a.log(history.Error, "undo: %v", err)
	}
	a.log(history.End, "")

	if fault.Degrades && ctx.Err() == nil {
		a.requireProgress(ctx, "after", env.Cluster.Nodes())
	}

	// The restarted node may still find the damage and exit, so its exit codes stay allowed until it is healthy.
	if fault.Damage {
		_ = healthy(ctx, env)
	}
}

func (a *Action) attempt(ctx context.Context, bound time.Duration, f func(context.Context, *Action) error) error {
	ctx, cancel := context.WithTimeout(ctx, bound)
	defer cancel()
	return f(ctx, a)
}

func (a *Action) undoAll(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, endTimeout)
	defer cancel()

	var errs []error
	for i := len(a.undo) - 1; i >= 0; i-- {
		errs = append(errs, a.undo[i](ctx))
	}
	return errors.Join(errs...)
}

// howMany converts Fault.Nodes to a number of nodes.
func howMany(nodes, total int, r *rand.Rand) int {
	switch nodes {
	case -1:
		return total
	case -2:
		return 1 + r.IntN(max(1, (total-1)/2))
	case -3:
		return total/2 + 1
	}
	return nodes
}

// restart starts a node as a supervisor would, so an exit that is final is a violation.
func restart(ctx context.Context, a *Action, n *control.Node) error {
	if exit, _ := n.Process.LastExit(); exit.Final() {
		a.log(history.Violation, "%s ended with %v, after which no supervisor starts it again", n.ID, exit)
		return nil
	}
	return startNode(ctx, a, n)
}

// startNode starts a node unless it is running, and logs a note if it exits again immediately.
func startNode(ctx context.Context, a *Action, n *control.Node) error {
	if n.Process.Running() {
		return nil
	}

	if err := a.Cluster.PowerOn(ctx, n); err != nil {
		return err
	}
	a.started(n)

	early, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if exit, err := n.Process.Wait(early); err == nil {
		a.log(history.Note, "%s ended again at once with %v", n.ID, exit)
	}
	return nil
}

// started records that a node's process runs anew.
func (a *Action) started(n *control.Node) {
	a.Env.Log(history.Fault{
		T:       a.Clock.Now(),
		Phase:   history.Started,
		ID:      a.ID,
		Kind:    a.Kind,
		Window:  a.Window,
		Targets: []string{n.Host},
		Wall:    time.Now().UnixNano(),
	})
}

// each calls f for all nodes concurrently, and joins the errors.
func each(nodes []*control.Node, f func(*control.Node) error) error {
	errs := make([]error, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() {
			if err := f(n); err != nil {
				errs[i] = fmt.Errorf("%s: %w", n.Host, err)
			}
		})
	}

	wg.Wait()
	return errors.Join(errs...)
}
