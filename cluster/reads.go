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
	"penstock/internal/broadcast"
)

const methodReadIndex = "cluster.read-index"

// readGroup coalesces linearizable reads: all that arrive while one round of heartbeats is under way share the next one.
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
	broadcast.Poke(g.wake)
	return g.next
}

func (g *readGroup) takeBatch() *readBatch {
	g.mu.Lock()
	defer g.mu.Unlock()
	b := g.next
	g.next = nil
	return b
}

// serveReads answers the reads of one tenure, a group at a time.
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

// readRound gives an index up to which a state machine must have applied the log for the reads that came before this call to be
// linearizable. It writes nothing: a round of heartbeats proves that this node leads.
//
// The index is the end of this log, so that a read also comes behind a request that its client gave up waiting for: an act that finds things as it wants
// them is not undone by what was in the log before it. The commit index would be enough for what follows.
//
// Everything that any client saw before its read came, as an acknowledgement or in an earlier read, is at or below the commit index noted here:
//
//   - Of this term: this node alone commits in it. Raft moves its commit index before it applies and answers, and before a follower hears of it; what
//     followers hear is lower still (transport.bound). That the index may count this node's copy before its fsync makes it too high, never too low,
//     and no entry is applied before it is durable here (docs/decisions/0006).
//   - Of earlier terms: a tenure is ready only after a barrier of its own term was applied. What was committed before is in this log below
//     that barrier, and so below the commit index (Raft, 5.4.2 and 6.4 of the thesis).
//   - Of later terms there is nothing: heardQuorum has a majority that was in this term after the reads had come. A later leader has a majority
//     of votes, and one node is in both: it voted after the reads had come. That holds through changes of the members too, since Raft makes them
//     one at a time and commits each before the next: of two such majorities one is of the same members, or of those one change away.
func (t *leaderTerm) readRound() (uint64, error) {
	began, last := time.Now(), t.raft.LastIndex()
	if err := t.awaitQuorum(t.ctx, began); err != nil {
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
			// It has Raft send heartbeats at once. Its answer is of no use: it counts answers to heartbeats that were sent before.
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

// heardQuorum tells whether a majority of the voters was in this term after since: the others because they accepted a request that was sent after it,
// this node, if it has a vote, because it is in the term now. It may have voted for another leader without anybody having noticed yet.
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
		if string(s.ID) == t.cfg.NodeID || t.trans.Contacts.At(string(s.ID), t.term).After(since) {
			have++
		}
	}
	return have >= voters/2+1
}

// awaitCommand waits until this node has applied every command up to a commit index, and gives the index of the last one applied. Raft's own entries
// never reach a state machine, so no node could wait for the commit index itself.
func (t *leaderTerm) awaitCommand(commit uint64) (uint64, error) {
	for looked := uint64(0); ; {
		moved := t.view.applied.Wait()
		applied, _ := t.replica.State.Applied()
		through, behind := t.view.appliedThrough(applied, commit)
		switch {
		case through >= commit: // as of now: applied may be older than that
			applied, _ = t.replica.State.Applied()
			return applied, nil
		case behind:
			select {
			case <-moved:
			case <-t.ctx.Done():
				return 0, ErrNoLeader
			}
		case through == looked: // the next entry cannot be read: whether it is a command shows when Raft has passed it
			if err := await(t.ctx, t.raft.Barrier(applyEnqueue)); err != nil {
				return 0, err
			}
			applied, _ = t.replica.State.Applied()
			return applied, nil
		}
		looked = through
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

func (c *Cluster) serveReadIndex(ctx context.Context, _ string, _ []byte) ([]byte, error) {
	index, err := c.leaderReadIndex(ctx)
	if err != nil {
		return nil, err
	}
	return binary.LittleEndian.AppendUint64(nil, index), nil
}

// ReadIndex returns once this node has applied everything that was committed when it was called, and the index up to which that is. A
// read of the local state machine after it is linearizable. It writes nothing to the log. It waits no longer than Config.LeaderWait for a leader that
// has a majority, over changes of leader, and then until ctx ends, or 10 s when ctx has no deadline, for this node to catch up.
func (c *Cluster) ReadIndex(ctx context.Context) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, peer.TimeLeft(ctx))
	defer cancel()
	index, err := c.findReadIndex(ctx)
	if err != nil {
		return 0, fmt.Errorf("read index: %w", err)
	}
	return index, c.waitApplied(ctx, index)
}

// findReadIndex asks whoever leads until there is an answer.
func (c *Cluster) findReadIndex(ctx context.Context) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.LeaderWait)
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
			return 0, unanswered(time.Since(began), err)
		case <-c.life.ctx.Done():
			return 0, ErrClosed
		}
	}
}

// unanswered is the error of a read that no leader answered.
func unanswered(waited time.Duration, last error) error {
	waited = waited.Round(100 * time.Millisecond)
	if errors.Is(last, ErrNoLeader) {
		return fmt.Errorf("%w within %s", ErrNoLeader, waited)
	}
	return fmt.Errorf("%w answered within %s: %w", ErrNoLeader, waited, last)
}

func (c *Cluster) tryReadIndex(ctx context.Context) (uint64, error) {
	leader := c.Leader()
	switch leader {
	case "":
		return 0, ErrNoLeader
	case c.cfg.NodeID:
		return c.leaderReadIndex(ctx)
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second) // a leader that hangs may have a successor by then
	defer cancel()
	b, err := c.net.client.Call(peer.WithGrant(ctx, nil), peer.LaneControl, leader, methodReadIndex, nil) // the read itself is carried out here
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
