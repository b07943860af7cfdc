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
	// hurryTimeout is how long a drain may continue after Options.Hurry is closed.
	hurryTimeout = 5 * time.Second
	// shutdownTimeout bounds the wait for responses to be written, and for handlers whose connection was closed to notice.
	shutdownTimeout = time.Second
)

// Each phase of a drain gets a share of its time: uploads and inbound webhooks, attempts in flight, committing outcomes, and
// handing over emitters. Aborting an upload, attempt or handover does not fail the drain, so a short drain
// aborts them early.
func uploadTimeout(drain time.Duration) time.Duration      { return min(uploadGrace, drain/4) }
func webhookTimeout(drain time.Duration) time.Duration     { return drain / 4 }
func emitterGrace(drain time.Duration) time.Duration       { return min(2*time.Second, drain/8) }
func handoverGrace(drain time.Duration) time.Duration      { return min(10*time.Second, drain/3) }
func emitterFlush(drain time.Duration) time.Duration       { return min(5*time.Second, drain/4) }
func leaveTimeout(drain time.Duration) time.Duration       { return min(2*time.Second, drain/8) }
func finalBackupTimeout(drain time.Duration) time.Duration { return min(5*time.Second, drain/4) }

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

// drain stops the node in the order required by docs/internals/design/interfaces.md#clean-shutdown. It refuses new connections
// and rejects new work, finishes accepted requests and inbound webhooks, commits known outcomes, transfers leadership, and syncs
// the log and checkpoint. Only then does it write the clean-stop marker. If it runs out of time, the node exits with code 14
// and no marker. If only the last upload of the backup fails, the code is 14 too, but the disk is in order. It gets its marker
// then, unless the node is still behind after a crash.
func (n *Node) drain(servers []*http.Server, stopLoops func(), loopsDone <-chan struct{}) error {
	limit := time.Duration(n.cfg.Drain)
	n.log.Info("draining", "limit", limit.String())
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()

	close(n.leaving)
	n.cluster.Leave()

	// This must precede any abort, so that aborted uploads get the problem shutting-down.
	n.api.BeginDrain()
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
	if n.opts.AwaitOthers != nil {
		n.opts.AwaitOthers(ctx)
	}

	wasLeader := n.cluster.IsLeader()
	if err := n.cluster.Drain(ctx); err != nil {
		n.log.Warn("leadership not handed over", "error", err)
	}

	// This follows the handover, so that an unreachable bucket cannot keep a stopping node in the lead.
	unsaved := n.finishBackup(ctx, wasLeader)

	n.stopServing(servers)
	failed("close", n.closeParts())
	return n.leave(failures, unsaved)
}

// leave writes the clean-stop marker if there were no failures, and then unlocks the directory. In the
// opposite order, the marker could appear after the next process has started, and hide its crash. unsaved is
// the result of finishBackup.
func (n *Node) leave(failures []error, unsaved error) error {
	// With a marker, the next stop would take the unapplied entries for uncommitted ones, and report a complete backup.
	hidesCrash := unsaved != nil && n.behindSinceCrash()

	if len(failures) == 0 && !hidesCrash {
		if err := n.storage.MarkCleanStop(); err != nil {
			failures = append(failures, err)
		}
	}

	if err := n.storage.Unlock(); err != nil {
		n.log.Warn("cannot unlock the data directory", "error", err)
	}

	if err := errors.Join(append(failures, unsaved)...); err != nil {
		return datadir.ExitDuring(datadir.ExitDrainFailed, "drain failed", err)
	}

	n.log.Info("stopped clean")
	return nil
}

// hurryWith shortens the drain once Options.Hurry is closed, until stop is called.
func (n *Node) hurryWith(ctx context.Context, cancel context.CancelFunc) (stop func()) {
	stopped := make(chan struct{})
	go func() {
		select {
		case <-n.opts.Hurry: // blocks forever if Hurry is nil
		case <-stopped:
			return
		}

		n.log.Info("shortening the drain", "limit", hurryTimeout.String())
		n.api.CutBodies()
		select {
		case <-time.After(hurryTimeout):
			cancel()
		case <-ctx.Done():
		case <-stopped:
		}
	}()
	return func() { close(stopped) }
}

// finishRequests waits for all accepted requests. After the grace period it aborts unfinished uploads, and
// tells their clients that nothing was committed. Inbound webhooks get longer, because their senders may never retry.
func (n *Node) finishRequests(ctx context.Context) error {
	grace := time.AfterFunc(uploadTimeout(time.Duration(n.cfg.Drain)), n.api.CutBodies)
	defer grace.Stop()

	webhooks, cancel := context.WithTimeout(ctx, webhookTimeout(time.Duration(n.cfg.Drain)))
	defer cancel()
	go func() {
		select {
		case <-n.opts.Hurry:
			cancel()
		case <-webhooks.Done():
		}
	}()
	n.port.listener.Retire(webhooks, n.port.server)

	return n.api.WaitDrained(ctx)
}

// waitOutcomes waits until the emitters have stopped, and returns an error unless their known outcomes were committed.
func (n *Node) waitOutcomes(ctx context.Context, loopsDone <-chan struct{}) error {
	if err := waitLoops(ctx, n.runners.AtRest(), loopsDone, leaveTimeout(time.Duration(n.cfg.Drain))); err != nil {
		return err
	}
	return n.runners.Flushed()
}

// waitLoops waits for the background loops. If ctx ends after all emitters have stopped, it allows extraTime for handing
// them over.
func waitLoops(ctx context.Context, atRest, loopsDone <-chan struct{}, extraTime time.Duration) error {
	errTimeout := errors.New("the drain timed out")
	select {
	case <-loopsDone:
		return nil
	case <-ctx.Done():
	}

	select {
	case <-atRest:
	default:
		return errTimeout
	}

	select {
	case <-loopsDone:
		return nil
	case <-time.After(extraTime):
		return errTimeout
	}
}

// stopServing flushes responses, closes all connections, and waits for handlers that use the log and state.
// Each of the two waits gives up after shutdownTimeout, so that a stuck request cannot keep the node from stopping.
func (n *Node) stopServing(servers []*http.Server) {
	ctx, cancel := context.WithTimeout(context.Background(), shutdownTimeout)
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

	quiet, cancelQuiet := context.WithTimeout(context.Background(), shutdownTimeout)
	defer cancelQuiet()
	if err := n.api.WaitQuiet(quiet); err != nil {
		n.log.Warn("abandoning requests that are still running", "error", err)
	}
}
