//go:build linux

package runner

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"syscall"
	"time"

	"penstock/jepsen/client"
	"penstock/jepsen/history"
	"penstock/jepsen/pair"
	"penstock/jepsen/workload"
)

// takeoverTimeout runs from the active node's failure to the standby's first acknowledgement.
const takeoverTimeout = 10 * time.Second

// bucketFaults act one at a time, on an active node with a standby. Each returns nil if it is confirmed.
var bucketFaults = map[string]func(*bucketFault, context.Context) error{
	"kill":        (*bucketFault).kill,
	"pause":       (*bucketFault).pause,
	"restart":     (*bucketFault).restart,
	"active-cut":  (*bucketFault).cut,
	"bucket-away": (*bucketFault).away,
	"put-slow":    func(f *bucketFault, ctx context.Context) error { return f.disturb(ctx, pair.SlowPuts, f.run.o.Time/10) },
	"put-fail": func(f *bucketFault, ctx context.Context) error {
		return f.disturb(ctx, pair.FailingPuts, f.run.o.Time/10)
	},
}

// bucketFault is one activation.
type bucketFault struct {
	run             *run
	id              int
	kind            string
	active, standby *pair.Node
	successor       *client.Client // of the standby
}

// playBucket plays each kind once in the order of the seed, and repeats that until the time is over.
func (r *run) playBucket(ctx context.Context) error {
	began := time.Now()
	kinds := r.o.Kinds
	order := rand.New(rand.NewPCG(r.o.Seed, 0)).Perm(len(kinds))

	// A few dead letters must survive all the faults.
	rejectErr := r.setDestination(ctx, "strict", "400")
	pause(ctx, 500*time.Millisecond)
	if err := errors.Join(rejectErr, r.setDestination(ctx, "strict", "ok")); err != nil || len(kinds) == 0 {
		return err
	}

	for i := 0; ; i++ {
		f := &bucketFault{run: r, id: i + 1, kind: kinds[order[i%len(kinds)]]}
		if !f.within(ctx, "active node and standby", readyTimeout, f.findRoles) {
			return nil
		}
		if i >= len(kinds) && time.Since(began) > r.o.Time {
			return nil
		}

		f.log(history.Begin, "")
		if err := bucketFaults[f.kind](f, ctx); err != nil {
			f.log(history.Error, err.Error())
		} else {
			f.log(history.Confirmed, "")
		}
		f.log(history.End, "")
	}
}

func (f *bucketFault) log(phase, detail string) {
	f.run.fault(history.Fault{
		Phase:   phase,
		ID:      f.id,
		Kind:    f.kind,
		Targets: []string{f.active.Name},
		Detail:  detail,
		Wall:    time.Now().UnixNano(),
	})
}

func (f *bucketFault) within(ctx context.Context, name string, bound time.Duration, try func(context.Context) error) bool {
	return f.run.within(ctx, name, bound, func(ctx context.Context) error { return poll(ctx, try) })
}

// findRoles starts the nodes that have ended. It succeeds if one has caught up and the other acknowledges.
func (f *bucketFault) findRoles(ctx context.Context) error {
	r := f.run
	before := r.env.Acked.Load()
	if err := r.pair.Revive(); err != nil {
		return err
	}
	pause(ctx, 1500*time.Millisecond)

	for i, c := range r.clients {
		a := c.Do(ctx, http.MethodGet, "/readyz", nil, "", nil)
		if bytes.Contains(a.Body, []byte("the active node is")) && r.clients[1-i].Ready(ctx) && r.env.Acked.Load() > before {
			f.active = r.pair.Nodes[1-i]
			f.standby = r.pair.Nodes[i]
			f.successor = c
			return nil
		}
	}
	return errors.New("want one node that acknowledges and one that follows it")
}

func (f *bucketFault) awaitTakeOver(ctx context.Context) {
	f.within(ctx, fmt.Sprintf("takeover after %s %d", f.kind, f.id), takeoverTimeout, func(ctx context.Context) error {
		return workload.Probe(ctx, f.run.env, f.successor, f.run.channels()[0]) // the writers may be waiting for the active node
	})
}

func (f *bucketFault) awaitFenced(ctx context.Context) {
	f.within(ctx, "former active node exits", leaderTimeout, func(context.Context) error {
		if exit, _ := f.active.LastExit(); exit.Code != pair.ExitFenced {
			return fmt.Errorf("%s has not exited with code %d", f.active.Name, pair.ExitFenced)
		}
		return nil
	})
}

// interrupt signals the active node while its PUTs fail, so that it leaves gaps and late PUTs behind.
func (f *bucketFault) interrupt(ctx context.Context, signal syscall.Signal) error {
	f.active.Proxy.Set(pair.FailingPuts)
	defer f.active.Proxy.Set(pair.Healthy)
	pause(ctx, 500*time.Millisecond)

	if err := f.active.Signal(signal); err != nil {
		return err
	}

	f.awaitTakeOver(ctx)
	return nil
}

func (f *bucketFault) kill(ctx context.Context) error { return f.interrupt(ctx, syscall.SIGKILL) }

func (f *bucketFault) restart(ctx context.Context) error {
	err := f.active.Signal(syscall.SIGTERM)
	f.awaitTakeOver(ctx)
	return err
}

// pause wakes the active node only after its successor has deleted log objects, which frees their names.
func (f *bucketFault) pause(ctx context.Context) error {
	before := f.standby.Proxy.Collected.Load()
	if err := f.interrupt(ctx, syscall.SIGSTOP); err != nil {
		return err
	}

	deleted := before
	f.within(ctx, "collection", readyTimeout, func(ctx context.Context) error {
		deleted = f.standby.Proxy.Collected.Load()
		pause(ctx, 300*time.Millisecond)
		if deleted == before || deleted != f.standby.Proxy.Collected.Load() {
			return errors.New("the new active node has not finished deleting log objects")
		}
		return nil
	})

	f.active.Proxy.Set(pair.NoHead)
	f.log(history.Woke, fmt.Sprintf("%d log objects were deleted meanwhile", deleted-before))
	err := f.active.Signal(syscall.SIGCONT)

	waitCtx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	_, _ = f.active.Wait(waitCtx)

	f.active.Proxy.Set(pair.Healthy)
	f.awaitFenced(ctx)
	return err
}

// cut disconnects the active node from the bucket until another node takes over. The old node keeps running beside its
// successor, with clients and with deliveries to retry.
func (f *bucketFault) cut(ctx context.Context) error {
	rejectErr := f.run.setDestination(ctx, "hook", "503")
	pause(ctx, 500*time.Millisecond)

	f.active.Proxy.Set(pair.Away)
	f.awaitTakeOver(ctx)

	acceptErr := f.run.setDestination(ctx, "hook", "ok")
	pause(ctx, 2*time.Second)

	f.active.Proxy.Set(pair.Healthy)
	f.awaitFenced(ctx)
	return errors.Join(rejectErr, acceptErr)
}

// away makes the bucket unreachable for longer than a standby waits before a takeover. The first time, it lasts up to a
// minute.
func (f *bucketFault) away(ctx context.Context) error {
	hold := 8 * time.Second
	if f.id <= len(f.run.o.Kinds) {
		hold = max(hold, min(time.Minute, f.run.o.Time/3))
	}
	return f.disturb(ctx, pair.Away, hold)
}

func (f *bucketFault) disturb(ctx context.Context, mode pair.Mode, hold time.Duration) error {
	before := f.active.Proxy.Disturbed.Load()
	for _, n := range f.run.pair.Nodes {
		n.Proxy.Set(mode)
		defer n.Proxy.Set(pair.Healthy)
	}

	pause(ctx, hold)
	if f.active.Proxy.Disturbed.Load() == before {
		return errors.New("no request met the fault")
	}
	return nil
}
