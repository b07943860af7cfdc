package cluster

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster/peer"
	"penstock/internal/loop"
)

const methodReadIndex = "cluster.read-index"

// readGroup coalesces linearizable reads, so that all reads that arrive during one round share the next. A round is a set
// of heartbeats on the leader, and a single request to the leader on a follower.
type readGroup struct {
	mu   sync.Mutex
	next *readBatch
	wake chan struct{}
}

type readBatch struct {
	done  chan struct{}
	index uint64
	err   error
}

func (g *readGroup) join() *readBatch {
	g.mu.Lock()
	defer g.mu.Unlock()

	if g.next == nil {
		g.next = &readBatch{done: make(chan struct{})}
	}
	loop.Poke(g.wake)
	return g.next
}

func (g *readGroup) takeBatch() *readBatch {
	g.mu.Lock()
	defer g.mu.Unlock()
	b := g.next
	g.next = nil
	return b
}

// serveReads serves the reads of one term, a group at a time.
func (t *leaderTerm) serveReads() {
	for {
		select {
		case <-t.reads.wake:
		case <-t.ctx.Done():
			if b := t.reads.takeBatch(); b != nil {
				b.err = ErrNoLeader
				close(b.done)
			}
			return
		}

		b := t.reads.takeBatch()
		if b == nil {
			continue
		}
		b.index, b.err = t.readRound()
		close(b.done)
	}
}

// readRound returns the index that a node must apply before it serves the waiting reads. It writes nothing,
// because a round of heartbeats proves that this node leads.
//
// It uses the end of the log, although the commit index would be enough. This orders a read after writes whose
// clients gave up waiting, so such a write cannot undo an action that found nothing to change.
//
// Every entry that a client saw before the read is at or below the commit index:
//
//   - In this term only this node commits, and Raft moves the commit index before any client sees the entry.
//     The index may count this node's copy before its fsync. That can only make it higher
//     (docs/internals/design/replication.md#sending-before-the-fsync).
//   - Entries of earlier terms lie before the barrier that made this term ready (Raft thesis, 6.4).
//   - No later term had begun. A majority was still in this term after the reads arrived, and a later leader
//     needs a vote from it. Majorities also overlap across membership changes, because Raft makes one at a time.
func (t *leaderTerm) readRound() (uint64, error) {
	began := time.Now()
	last := t.raft.LastIndex()

	if err := t.awaitQuorum(t.ctx, began); err != nil {
		return 0, err
	}
	if err := t.cfg.Boundary.Confirm(t.ctx); err != nil {
		return 0, err
	}
	return t.awaitCommand(last)
}

// awaitQuorum waits until a majority of the voters has accepted a request of this term that was sent after since.
func (t *leaderTerm) awaitQuorum(ctx context.Context, since time.Time) error {
	for asked := false; ; asked = true {
		heard := t.trans.Contacts.News.Wait()
		if t.heardQuorum(since) {
			return nil
		}

		if !asked {
			// This triggers heartbeats at once. Its result is useless, because it also counts earlier heartbeats.
			t.raft.VerifyLeader()
		}

		select {
		case <-heard:
		case <-t.ctx.Done():
			return ErrNoLeader
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// heardQuorum reports whether a majority of the voters was in this term after since. A peer counts if it accepted
// a request sent after since. This node counts only if it is still in the term.
func (t *leaderTerm) heardQuorum(since time.Time) bool {
	if t.raft.CurrentTerm() != t.term {
		return false
	}

	have, voters := 0, 0
	for _, s := range t.raft.GetConfiguration().Configuration().Servers {
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		if string(s.ID) == t.self || t.trans.Contacts.At(string(s.ID), t.term).After(since) {
			have++
		}
	}
	return have >= voters/2+1
}

// awaitCommand waits until every command up to commit is applied, and returns the index of the last one. Nodes
// cannot wait for commit itself, because Raft's own entries never reach the state machine.
func (t *leaderTerm) awaitCommand(commit uint64) (uint64, error) {
	for previous := uint64(0); ; {
		moved := t.view.applied.Wait()
		applied, _ := t.replica.State.Applied()
		through, behind := t.view.appliedThrough(applied, commit)

		switch {
		case through >= commit:
			// Read the applied index again, because it may have advanced in the meantime.
			applied, _ = t.replica.State.Applied()
			return applied, nil
		case behind:
			select {
			case <-moved:
			case <-t.ctx.Done():
				return 0, ErrNoLeader
			}
		case through == previous: // the next entry is unreadable, so wait until Raft has passed it
			if err := await(t.ctx, t.raft.Barrier(enqueueTimeout)); err != nil {
				return 0, err
			}
			applied, _ = t.replica.State.Applied()
			return applied, nil
		}
		previous = through
	}
}

// leaderReadIndex is ReadIndex on the leader.
func (c *Cluster) leaderReadIndex(ctx context.Context) (uint64, error) {
	t := c.view.readyTerm()
	if t == nil {
		return 0, ErrNoLeader
	}

	b := t.reads.join()
	select {
	case <-b.done:
		return b.index, b.err
	case <-t.ctx.Done():
		return 0, ErrNoLeader
	case <-ctx.Done():
		return 0, ctx.Err()
	}
}

func (c *Cluster) serveReadIndex(ctx context.Context, from string, _ []byte) ([]byte, error) {
	index, err := c.leaderReadIndex(ctx)
	if err != nil {
		return nil, err
	}

	// The follower will wait until it has applied index, so send it the commit index right away.
	if t := c.view.leaderTerm(); t != nil {
		applied, term := c.replica.State.Applied()
		t.trans.TellCommit(from, applied, term)
	}
	return binary.LittleEndian.AppendUint64(nil, index), nil
}

// ReadIndex waits until this node has applied everything committed before the call, and returns that index. A
// local read after it is linearizable. It writes nothing to the log. It waits at most Config.LeaderWait for a
// leader, longer on slow disks, and in total until ctx ends, or 10 s if ctx has no deadline.
func (c *Cluster) ReadIndex(ctx context.Context) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, peer.TimeLeft(ctx))
	defer cancel()

	index, err := c.findReadIndex(ctx)
	if err != nil {
		return 0, fmt.Errorf("read index: %w", err)
	}
	return index, c.waitApplied(ctx, index)
}

// TryReadIndex is ReadIndex with at most one request to the leader. It does not wait for a leader.
func (c *Cluster) TryReadIndex(ctx context.Context) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, peer.TimeLeft(ctx))
	defer cancel()

	began := time.Now()
	index, err := c.tryReadIndex(ctx)
	if err != nil {
		return 0, fmt.Errorf("read index: %w", noResponse(time.Since(began), err))
	}
	return index, c.waitApplied(ctx, index)
}

// findReadIndex asks the current leader until one responds.
func (c *Cluster) findReadIndex(ctx context.Context) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.LeaderWait+c.readDelay())
	defer cancel()

	began := time.Now()
	for {
		changed := c.view.changed.Wait()
		index, err := c.tryReadIndex(ctx)
		if err == nil {
			return index, nil
		}

		select {
		case <-changed:
		case <-time.After(50 * time.Millisecond):
		case <-ctx.Done():
			return 0, noResponse(time.Since(began), err)
		case <-c.life.ctx.Done():
			return 0, ErrClosed
		}
	}
}

// readDelay returns the time that slow disks can add to a read. It may have to wait for the round before its own, and each
// round waits for the entries in flight.
func (c *Cluster) readDelay() time.Duration {
	return 2 * targetInFlight * c.view.reports.slowestFsync()
}

// noResponse is the error of a read that no leader served.
func noResponse(waited time.Duration, last error) error {
	waited = waited.Round(100 * time.Millisecond)
	if errors.Is(last, ErrNoLeader) {
		return fmt.Errorf("%w within %s", ErrNoLeader, waited)
	}
	return fmt.Errorf("%w responded within %s: %w", ErrNoLeader, waited, last)
}

func (c *Cluster) tryReadIndex(ctx context.Context) (uint64, error) {
	leader := c.Leader()
	switch leader {
	case "":
		return 0, ErrNoLeader
	case c.cfg.NodeID:
		return c.leaderReadIndex(ctx)
	}

	b := c.reads.join()
	select {
	case <-b.done:
		return b.index, b.err
	case <-c.life.ctx.Done():
		return 0, ErrClosed
	case <-ctx.Done():
		return 0, ctx.Err()
	}
}

// forwardReads asks the leader for one read index at a time, on behalf of all reads that wait on this follower.
func (c *Cluster) forwardReads(ctx context.Context) {
	for {
		select {
		case <-c.reads.wake:
		case <-ctx.Done():
			return
		}

		if b := c.reads.takeBatch(); b != nil {
			b.index, b.err = c.askReadIndex(ctx, c.Leader())
			close(b.done)
		}
	}
}

// askReadIndex requests a read index from the leader. It gives up as soon as another node leads, because all later reads
// are waiting for this request.
func (c *Cluster) askReadIndex(ctx context.Context, leader string) (uint64, error) {
	if leader == "" || leader == c.cfg.NodeID {
		return 0, ErrNoLeader
	}

	ctx, cancel := c.view.whileLeads(ctx, leader, 2*time.Second+c.readDelay())
	defer cancel()

	b, err := c.net.client.Call(ctx, peer.LaneControl, leader, methodReadIndex, nil)
	if err != nil {
		return 0, err
	}
	if len(b) != 8 {
		return 0, fmt.Errorf("%w: read index of %d bytes", peer.ErrFrame, len(b))
	}
	return binary.LittleEndian.Uint64(b), nil
}

// waitApplied waits until this node has applied index.
func (c *Cluster) waitApplied(ctx context.Context, index uint64) error {
	for {
		changed := c.view.applied.Wait()
		if applied, _ := c.replica.State.Applied(); applied >= index {
			return nil
		}

		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("wait for index %d to be applied: %w", index, ctx.Err())
		case <-c.life.ctx.Done():
			return ErrClosed
		}
	}
}
