package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"penstock/internal/loop"
)

const (
	closeGrace      = time.Second // for entries in flight if the caller did not drain
	transferTimeout = 5 * time.Second
)

// Leave announces that this node is about to stop. It only silences the log lines about unreachable peers.
func (c *Cluster) Leave() { c.raftLogger.Leaves.Store(true) }

// Drain rejects new proposals and waits for the results of the accepted ones. A leader then tries to hand over, to
// spare the others an election. Drain fails only if ctx ends with proposals in flight. Call Close afterwards.
func (c *Cluster) Drain(ctx context.Context) error {
	c.stopping.Store(true)

	t := c.view.leaderTerm()
	if t == nil {
		return c.awaitIdle(ctx, nil)
	}
	if err := c.awaitIdle(ctx, t); err != nil {
		return err
	}

	if t.ctx.Err() != nil {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, transferTimeout)
	defer cancel()
	to := t.successor()
	if to == "" {
		return nil
	}

	transfer := t.raft.LeadershipTransferToServer(raft.ServerID(to), raft.ServerAddress(to))
	if err := await(ctx, transfer); err != nil && t.ctx.Err() == nil {
		c.logger.Info("leadership was not handed over", "error", err)
		return nil
	}

	c.awaitElection(ctx)
	return nil
}

// awaitElection waits until another node leads. Raft ends a transfer as soon as it sees the new term, but the
// successor may still need this node's vote.
func (c *Cluster) awaitElection(ctx context.Context) {
	for {
		changed := c.view.changed.Wait()
		if leader := c.Leader(); leader != "" && leader != c.cfg.NodeID {
			return
		}

		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// awaitIdle waits until no proposal of this node is in flight.
func (c *Cluster) awaitIdle(ctx context.Context, t *leaderTerm) error {
	for {
		if t != nil {
			t.commits.hurry()
		}
		if c.inFlight.Used() == 0 && (t == nil || t.commits.idle()) {
			return nil
		}

		if !loop.Sleep(ctx, 5*time.Millisecond) {
			return fmt.Errorf("wait for proposals in flight: %w", ctx.Err())
		}
	}
}

// Close stops the node. It rejects new proposals, stops Raft, closes the ports, waits for all goroutines and
// closes the files, in that order. The caller then closes the log and the state machine. A second call does
// nothing.
func (c *Cluster) Close() error {
	c.stopping.Store(true)
	if t := c.view.leaderTerm(); t != nil {
		ctx, cancel := context.WithTimeout(context.Background(), closeGrace)
		c.awaitIdle(ctx, t)
		cancel()
	}

	previous := c.life.close()
	if previous == phaseClosed {
		return nil
	}

	errs := []error{c.stopRaft()}
	c.net.client.Close()
	c.gossip.leave()
	c.net.closePorts()
	c.repair.Close()

	c.life.wg.Wait()
	c.gossip.stop()
	c.lease.drop()

	// A new Raft instance may have started while we were waiting.
	errs = append(errs, c.stopRaft())

	if c.life.failure() == nil {
		errs = append(errs, c.savePeers(previous), c.clock.save())
	}
	return errors.Join(append(errs, c.release())...)
}

// savePeers saves the peer store. It includes the end of this node's log only if startup has checked it.
func (c *Cluster) savePeers(last phase) error {
	if !last.started() {
		return c.replica.Peers.Save()
	}

	end, err := c.replica.DurableEnd()
	if err != nil {
		return fmt.Errorf("read the end of the log: %w", err)
	}
	c.replica.Peers.NoteOwnEnd(end)
	return c.replica.Peers.Close()
}

// release frees the resources that assemble has taken, even if it failed halfway.
func (c *Cluster) release() error {
	var err error
	if c.replica != nil && c.instances.Load() == 0 {
		err = c.replica.Close()
	}
	if c.metrics != nil {
		c.metrics.close()
	}
	if c.lock != nil {
		err = errors.Join(err, c.lock.Unlock())
	}
	return err
}
