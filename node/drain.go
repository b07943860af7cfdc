package node

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"time"

	"penstock/cluster/datadir"
)

const (
	// uploadGrace is the longest that a drain waits for uploads before it aborts them.
	uploadGrace = 2 * time.Second
	// hurryLimit is how long a drain may continue after Options.Hurry is closed.
	hurryLimit = 5 * time.Second
	// shutdownLimit bounds the wait for responses to be written, and for handlers whose connection was closed to notice.
	shutdownLimit = time.Second
)

// Each phase of a drain gets a share of its time: uploads, attempts in flight, committing outcomes, and
// handing over emitters. Aborting an upload, attempt or handover does not fail the drain, so a short drain
// aborts them early.
func uploadsFor(drain time.Duration) time.Duration    { return min(uploadGrace, drain/4) }
func emitterGrace(drain time.Duration) time.Duration  { return min(2*time.Second, drain/8) }
func handoverGrace(drain time.Duration) time.Duration { return min(10*time.Second, drain/3) }
func emitterFlush(drain time.Duration) time.Duration  { return min(5*time.Second, drain/4) }
func leaveFor(drain time.Duration) time.Duration      { return min(2*time.Second, drain/8) }

// delayDrain gives load balancers the time to notice that the node is not ready. They send requests until then, and
// some senders never retry a rejected webhook.
func (n *Node) delayDrain() {
	delay := n.cfg.DrainDelay.Duration()
	if delay == 0 {
		return
	}
	n.api.AnnounceStop()
	n.log.Info("not ready; still accepting requests before the drain", "drain_delay", delay.String())
	select {
	case <-time.After(delay):
	case <-n.opts.Hurry:
	}
}

// drain stops the node in the order required by DESIGN 7. It rejects new work, finishes accepted requests,
// commits known outcomes, transfers leadership, and syncs the log and checkpoint. Only then does it write the
// clean-stop marker. If it runs out of time, the node exits with code 14 and no marker.
func (n *Node) drain(servers []*http.Server, stopLoops func(), loopsDone <-chan struct{}) error {
	limit := time.Duration(n.cfg.Drain)
	n.log.Info("draining", "limit", limit.String())
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	close(n.leaving)
	n.cluster.Leave()
	n.api.BeginDrain() // first, so that aborted uploads get the problem shutting-down
	defer n.hurryWith(ctx, cancel)()

	var failures []error
	failed := func(what string, err error) {
		if err != nil {
			failures = append(failures, fmt.Errorf("%s: %w", what, err))
		}
	}
	failed("finish accepted requests", n.finishRequests(ctx))
	// Stop the emitters after the requests that wait for them, but while there still is a leader.
	stopLoops()
	failed("commit known outcomes", n.waitOutcomes(ctx, loopsDone))
	if err := n.cluster.Drain(ctx); err != nil {
		n.log.Warn("leadership not handed over", "error", err)
	}
	n.stopServing(servers)
	failed("close", n.closeParts())
	return n.leave(failures)
}

// leave writes the clean-stop marker if there were no failures, and then unlocks the directory. In the
// opposite order, the marker could appear after the next process has started, and hide its crash.
func (n *Node) leave(failures []error) error {
	if len(failures) == 0 {
		if err := n.storage.MarkCleanStop(); err != nil {
			failures = append(failures, err)
		}
	}
	if err := n.storage.Unlock(); err != nil {
		n.log.Warn("cannot unlock the data directory", "error", err)
	}
	if len(failures) > 0 {
		return datadir.ExitDuring(datadir.ExitDrainFailed, "drain failed", errors.Join(failures...))
	}
	n.log.Info("stopped clean")
	return nil
}

// hurryWith shortens the drain once Options.Hurry is closed, until stop is called.
func (n *Node) hurryWith(ctx context.Context, cancel context.CancelFunc) (stop func()) {
	over := make(chan struct{})
	go func() {
		select {
		case <-n.opts.Hurry: // nil: never
		case <-over:
			return
		}
		n.log.Info("shortening the drain", "limit", hurryLimit.String())
		n.api.CutBodies()
		select {
		case <-time.After(hurryLimit):
			cancel()
		case <-ctx.Done():
		case <-over:
		}
	}()
	return func() { close(over) }
}

// finishRequests waits for all accepted requests. After the grace period it aborts unfinished uploads, and
// tells their clients that nothing was committed.
func (n *Node) finishRequests(ctx context.Context) error {
	grace := time.AfterFunc(uploadsFor(time.Duration(n.cfg.Drain)), n.api.CutBodies)
	defer grace.Stop()
	return n.api.WaitDrained(ctx)
}

func (n *Node) waitOutcomes(ctx context.Context, loopsDone <-chan struct{}) error {
	if err := waitLoops(ctx, n.runners.AtRest(), loopsDone, leaveFor(time.Duration(n.cfg.Drain))); err != nil {
		return err
	}
	return n.runners.Flushed()
}

// waitLoops waits for the background loops. If ctx ends after all emitters have stopped, it allows the extra
// time leave for handing them over.
func waitLoops(ctx context.Context, atRest, loopsDone <-chan struct{}, leave time.Duration) error {
	over := errors.New("the drain timed out")
	select {
	case <-loopsDone:
		return nil
	case <-ctx.Done():
	}
	select {
	case <-atRest:
	default:
		return over
	}
	select {
	case <-loopsDone:
		return nil
	case <-time.After(leave):
		return over
	}
}

// stopServing flushes responses, closes all connections, and waits for handlers that use the log and state.
func (n *Node) stopServing(servers []*http.Server) {
	ctx, cancel := context.WithTimeout(context.Background(), shutdownLimit)
	defer cancel()
	var stopping sync.WaitGroup
	for _, server := range servers {
		stopping.Go(func() {
			if err := server.Shutdown(ctx); err != nil {
				_ = server.Close()
			}
		})
	}
	stopping.Wait()
	quiet, cancelQuiet := context.WithTimeout(context.Background(), shutdownLimit)
	defer cancelQuiet()
	if err := n.api.WaitQuiet(quiet); err != nil {
		n.log.Warn("abandoning requests that are still running", "error", err)
	}
}
