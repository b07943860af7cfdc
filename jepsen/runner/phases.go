//go:build linux

package runner

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"syscall"
	"time"

	"penstock/jepsen/check"
	"penstock/jepsen/history"
	"penstock/jepsen/nemesis"
	"penstock/jepsen/workload"
)

// Bounds of the liveness phase.
const (
	formTimeout    = 60 * time.Second // first leader and channels of a new cluster
	leaderTimeout  = 15 * time.Second
	readyTimeout   = 30 * time.Second
	catchUpTimeout = 30 * time.Second
	ackTimeout     = 10 * time.Second
	resolveTimeout = 120 * time.Second
	readTimeout    = 60 * time.Second
	settleTimeout  = 20 * time.Second // for the requests that were under way when the writers were told to stop
)

// phases forms the cluster, warms it up, injects the faults and heals them. It then checks liveness and does the final
// reads.
func (r *run) phases(ctx context.Context) error {
	if !r.within(ctx, formsName, formTimeout, func(ctx context.Context) error {
		return workload.Apply(ctx, r.admin, r.specs())
	}) {
		return r.speedUp(ctx) // nothing can follow; the liveness check says why
	}
	if err := errors.Join(r.speedUp(ctx), r.layTimed(ctx)); err != nil {
		return err
	}

	stop, stopWriting := context.WithCancel(ctx)
	last, giveUp := context.WithCancel(ctx)
	defer giveUp()
	defer stopWriting()

	var clients clientGroup
	if err := r.startClients(&clients, stop, last); err != nil {
		stopWriting()
		giveUp()
		return errors.Join(err, clients.wait())
	}
	pause(ctx, 3*time.Second)

	r.say("safety phase")
	err := r.safety(ctx)

	r.say("heal")
	healErr := r.heal(ctx)

	r.say("liveness phase")
	r.liveness(ctx)

	stopWriting()
	time.AfterFunc(r.scaled(r.shortenIfFailed(settleTimeout)), giveUp)
	historyErr := clients.wait()
	r.settled(r.env.Unsettled())
	r.resolved(ctx)

	return errors.Join(err, healErr, historyErr, r.finalReads(ctx))
}

func pause(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// within runs f until it succeeds or the bound is over, and records it for the liveness check.
func (r *run) within(ctx context.Context, name string, bound time.Duration, f func(context.Context) error) bool {
	start := time.Now()
	bound = r.scaled(bound)
	bounded, cancel := context.WithTimeout(ctx, bound)
	defer cancel()
	err := f(bounded)

	l := check.Liveness{Name: name, Took: int64(time.Since(start)), Bound: int64(bound), OK: err == nil}
	if err != nil {
		l.Note = err.Error()
	}

	r.final.Liveness = append(r.final.Liveness, l)
	r.say("%s: %v after %v %s", name, l.OK, time.Since(start).Round(time.Millisecond), l.Note)
	return err == nil
}

// scaled multiplies a time limit by Options.Patience.
func (r *run) scaled(bound time.Duration) time.Duration {
	return time.Duration(float64(bound) * max(1, r.o.Patience))
}

// errEnded means that a node's process has ended: nobody starts it again, so there is nothing to wait for.
var errEnded = errors.New("the process has ended")

// poll calls f until it succeeds, and otherwise returns its last error. It gives up when ctx ends or f returns errEnded.
func poll(ctx context.Context, f func(context.Context) error) error {
	for {
		err := f(ctx)
		if err == nil {
			return nil
		}
		if ctx.Err() != nil || errors.Is(err, errEnded) {
			return err
		}

		pause(ctx, 100*time.Millisecond)
		if ctx.Err() != nil {
			return err
		}
	}
}

func (r *run) channels() []string {
	switch r.o.Workload {
	case "mixed":
		return []string{workload.Orders, workload.Letters, workload.Offsets}
	case "events":
		return []string{workload.Orders, workload.Letters}
	case "orders", "queues":
		return []string{workload.Orders}
	case "letters":
		return []string{workload.Letters}
	case "offsets":
		return []string{workload.Offsets}
	}
	return nil
}

// clientGroup runs the clients and collects their errors. A client fails only if it cannot write its history, which is an error of
// the harness.
type clientGroup struct {
	wg   sync.WaitGroup
	mu   sync.Mutex
	errs []error
}

func (c *clientGroup) launch(f func() error) {
	c.wg.Go(func() {
		if err := f(); err != nil {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.errs = append(c.errs, fmt.Errorf("history: %w", err))
		}
	})
}

func (c *clientGroup) wait() error {
	c.wg.Wait()
	return errors.Join(c.errs...)
}

func (r *run) startClients(clients *clientGroup, stop, last context.Context) error {
	var errs []error
	launch := func(f func() error, err error) {
		if err != nil {
			errs = append(errs, err)
			return
		}
		clients.launch(f)
	}

	for _, channel := range r.channels() {
		if channel == workload.Offsets {
			errs = append(errs, r.startOffsets(stop, last, launch))
			continue
		}
		for i := range r.o.Writers {
			batch := []int{1, 20}[i%2] // every other writer writes batches
			w, err := workload.NewWriter(r.env, fmt.Sprintf("%s%d", channel[:1], i+1), channel, batch, r.o.Think)
			launch(func() error { return w.Run(stop, last) }, err)
		}
	}

	for _, channel := range r.channels() {
		for _, c := range r.clients {
			rd, err := workload.NewReader(r.env, "tail-"+channel+"-"+c.Node, c, channel)
			launch(func() error { return rd.Follow(stop) }, err)
		}
	}

	if r.o.Workload == "queues" {
		forming, cancel := context.WithTimeout(stop, formTimeout)
		defer cancel()
		run := func() error { return workload.RunQueues(stop, last, r.env, r.admin, 50*time.Millisecond) }
		launch(run, workload.Apply(forming, r.admin, workload.QueueSpecs(r.o.Keep)))
	}

	if r.o.Window > 0 {
		resender, err := workload.NewResender(r.env, r.o.Window)
		launch(func() error { return resender.Run(stop) }, err)
		letters, err := workload.NewLetterWatch(r.env, r.admin)
		launch(func() error { return letters.Run(stop) }, err)
	}

	return errors.Join(errs...)
}

func (r *run) startOffsets(stop, last context.Context, launch func(func() error, error)) error {
	n := offsetWriters(r.o.Writers)
	if n == 0 {
		return nil
	}

	var writers []*workload.OffsetWriter
	for i := range n {
		w, err := workload.NewOffsetWriter(r.env, fmt.Sprintf("s%d", i+1))
		if err != nil {
			return err
		}
		writers = append(writers, w)
	}
	r.sources = writers

	for _, c := range r.clients {
		rd, err := workload.NewOffsetReader(r.env, "offsets-"+c.Node, c, writers)
		launch(func() error { return rd.Run(stop) }, err)
	}
	for _, w := range writers {
		launch(func() error { return w.Run(stop, last) }, nil)
	}
	return nil
}

// offsetWriters returns the number of offset writers, which is half the number of other writers but at least two. Without
// other writers it is zero, so that the run is INVALID.
func offsetWriters(writers int) int {
	if writers <= 0 {
		return 0
	}
	return max(2, writers/2)
}

// safety runs the phase with faults.
func (r *run) safety(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, r.o.Time+10*time.Minute)
	defer cancel()

	if r.pair != nil {
		return r.playBucket(ctx)
	}
	if r.compose != nil {
		r.composeFaults(ctx)
		return nil
	}
	if r.cluster == nil {
		return r.external(ctx)
	}

	var revive sync.WaitGroup
	reviveCtx, stopReviving := context.WithCancel(ctx)
	if r.o.Chaos {
		revive.Go(func() { r.revive(reviveCtx) })
	}

	start := time.Now()
	err := nemesis.Run(ctx, r.nemesisEnv(), r.windows)
	pause(ctx, r.o.Time-time.Since(start))

	stopReviving()
	revive.Wait()
	return err
}

// revive starts nodes again that chaos mode ended, and counts that as the fault.
func (r *run) revive(ctx context.Context) {
	for ctx.Err() == nil {
		for _, n := range r.cluster.Nodes() {
			if exit, ended := n.Process.LastExit(); ended && exit.Signal == syscall.SIGKILL && !exit.Sent[syscall.SIGKILL] {
				r.fault(history.Fault{Phase: history.Confirmed, Kind: "chaos", Targets: []string{n.Host}, Detail: exit.String()})
				_ = n.Process.Start()
				r.fault(history.Fault{Phase: history.Started, Kind: "chaos", Targets: []string{n.Host}, Wall: time.Now().UnixNano()})
			}
		}
		pause(ctx, 200*time.Millisecond)
	}
}
