//go:build linux

package nemesis

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"penstock/jepsen/control"
	"penstock/jepsen/history"
)

// ContainerFault is one kind of fault on the containers of a running Compose project.
type ContainerFault struct {
	Name, What, Confirmed string

	begin, undo func(*control.Container, context.Context) error
	restarts    bool // what runs after undo is a new process
}

// ContainerFaults lists the container faults. They share the names of equivalent process faults.
func ContainerFaults() []ContainerFault {
	return []ContainerFault{
		{
			Name:      "kill",
			What:      "SIGKILL of a container, the leader's in half of the cases; started again",
			Confirmed: "the engine has reaped it with code 137",
			begin:     (*control.Container).Kill,
			undo:      (*control.Container).Start,
			restarts:  true,
		},
		{
			Name:      "pause",
			What:      "every process of a container frozen; later let go on",
			Confirmed: "the engine says paused, and the node does not respond",
			begin:     (*control.Container).Pause,
			undo:      (*control.Container).Unpause,
		},
		{
			Name:      "disconnect",
			What:      "a container is taken off its network with all its connections; later brought back under its name",
			Confirmed: "the engine shows it on no network, and the node does not respond",
			begin:     (*control.Container).Disconnect,
			undo:      (*control.Container).Connect,
		},
	}
}

func containerFault(name string) (ContainerFault, bool) {
	all := ContainerFaults()
	i := slices.IndexFunc(all, func(f ContainerFault) bool { return f.Name == name })
	if i < 0 {
		return ContainerFault{}, false
	}
	return all[i], true
}

// ExpandContainers turns names into kinds. The groups "all" and "mixed" both contain every kind.
func ExpandContainers(names []string) ([]string, error) {
	var kinds, known []string
	for _, f := range ContainerFaults() {
		known = append(known, f.Name)
	}

	for _, name := range names {
		switch _, ok := containerFault(name); {
		case name == "all" || name == "mixed":
			kinds = append(kinds, known...)
		case ok:
			kinds = append(kinds, name)
		case name != "none" && name != "":
			return nil, fmt.Errorf("no nemesis of containers is named %q: want %s", name, strings.Join(known, ", "))
		}
	}

	slices.Sort(kinds)
	return slices.Compact(kinds), nil
}

// ContainerEnv holds the dependencies of container faults.
type ContainerEnv struct {
	Compose *control.Compose
	Clock   history.Clock
	Log     func(history.Fault)
	Leader  func() string // name of the present leader's container, "" when none is known

	mu      sync.Mutex
	claimed map[*control.Container]bool
}

// claim reserves one container, half of the time the leader's, or gives nil when none is free.
func (e *ContainerEnv) claim(r *rand.Rand) *control.Container {
	leader := ""
	if r.IntN(2) == 0 {
		leader = e.Leader()
	}

	e.mu.Lock()
	defer e.mu.Unlock()

	if e.claimed == nil {
		e.claimed = map[*control.Container]bool{}
	}
	free := slices.DeleteFunc(slices.Clone(e.Compose.Containers), func(c *control.Container) bool { return e.claimed[c] })
	if len(free) == 0 {
		return nil
	}

	chosen := free[r.IntN(len(free))]
	for _, c := range free {
		if c.Name == leader {
			chosen = c
		}
	}

	e.claimed[chosen] = true
	return chosen
}

func (e *ContainerEnv) release(c *control.Container) {
	e.mu.Lock()
	defer e.mu.Unlock()
	delete(e.claimed, c)
}

// RunContainers is like Run for containers. Each fault claims one container.
func RunContainers(ctx context.Context, env *ContainerEnv, windows []Window) {
	var seen sync.Map
	log := env.Log
	env.Log = func(f history.Fault) {
		if f.Phase == history.Confirmed {
			seen.Store(f.Kind, true)
		}
		log(f)
	}

	id := env.plan(ctx, windows)
	for round := range retryRounds {
		for _, kind := range planned(windows) {
			if _, ok := seen.Load(kind); ok || ctx.Err() != nil {
				continue
			}
			id++
			env.one(ctx, Step{Window: len(windows) + round, Kind: kind, Hold: retryHold, Salt: uint64(id)}, id)
		}
	}
}

// plan carries out the windows and returns the number of the last activation.
func (e *ContainerEnv) plan(ctx context.Context, windows []Window) (id int) {
	start := time.Now()
	for _, w := range windows {
		var wg sync.WaitGroup
		for _, step := range w.Steps {
			if !until(ctx, start.Add(step.At)) {
				break
			}
			id++
			number := id // id keeps changing while the goroutine runs
			wg.Go(func() { e.one(ctx, step, number) })
		}

		wg.Wait()
		if late := time.Since(start.Add(w.End)); late > 0 {
			start = start.Add(late) // an overrun delays the remaining windows
		}
	}
	return id
}

// one carries out one activation: claim, begin, hold, undo.
func (e *ContainerEnv) one(ctx context.Context, step Step, id int) {
	fault, ok := containerFault(step.Kind)
	r := rand.New(rand.NewPCG(step.Salt, 1))
	log := func(phase, target, format string, args ...any) {
		e.Log(history.Fault{
			T:       e.Clock.Now(),
			Phase:   phase,
			ID:      id,
			Kind:    step.Kind,
			Window:  step.Window,
			Targets: []string{target},
			Detail:  fmt.Sprintf(format, args...),
		})
	}

	target := e.claim(r)
	if !ok || target == nil {
		log(history.Note, "", "left out: no such kind, or no container is free")
		return
	}
	defer e.release(target)

	log(history.Begin, target.Name, "hold %v", step.Hold.Round(time.Millisecond))

	// A fault that has begun must be undone, even if the run is cancelled.
	detached := context.WithoutCancel(ctx)
	beginCtx, cancel := context.WithTimeout(detached, beginTimeout)
	err := fault.begin(target, beginCtx)
	cancel()
	if err != nil {
		log(history.Error, target.Name, "begin: %v", err)
	} else {
		log(history.Confirmed, target.Name, "%s", fault.Confirmed)
		until(ctx, time.Now().Add(step.Hold))
	}

	endCtx, cancel := context.WithTimeout(detached, endTimeout)
	defer cancel()
	if undoErr := fault.undo(target, endCtx); undoErr != nil {
		_, healErr := target.Heal(endCtx) // it may have begun in part
		healErr = errors.Join(healErr, undoErr)
		if err == nil {
			log(history.Error, target.Name, "undo: %v", healErr)
		}
	}

	if fault.restarts && err == nil {
		e.Log(history.Fault{
			T:       e.Clock.Now(),
			Phase:   history.Started,
			ID:      id,
			Kind:    step.Kind,
			Window:  step.Window,
			Targets: []string{target.Name},
			Wall:    time.Now().UnixNano(),
		})
	}
	log(history.End, target.Name, "")
}
