package hraft

import (
	"math"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster/peer"
	"penstock/internal/loop"
)

// A follower learns of a commit from the next request. Without new entries, the library sends an empty one every 10 to
// 20 ms. That is too late for a follower that waits, and too often for one that knows everything. So a pipeline sends
// a notice of its own to the first, and holds back the library's requests to the second.
//
// A longer CommitTimeout cannot replace the latter. The library also waits that long before it sends the rest of a
// request that was cut, and before it starts again after a failure.

// quietPause is the longest that a request without news is held back. The library can neither stop the pipeline nor
// transfer the leadership to its peer meanwhile. And only this request finds a peer that has restarted.
const quietPause = 250 * time.Millisecond

// progress is what a pipeline knows of its peer.
type progress struct {
	noResponse int
	// matched is an empty request that follows the last entry that the peer has confirmed.
	matched raft.AppendEntriesRequest
	// told is the highest commit index that was sent, and wanted the one that the peer waits for.
	told, wanted uint64
}

// TellCommit lets a node know at once that an entry is committed. This node must have applied the entry. It never blocks.
func (t *Transport) TellCommit(node string, index, term uint64) {
	for p := range t.pipelines.Range {
		if p := p.(*pipeline); peer.NameOf(p.peer) == node {
			p.update(func(s *progress) {
				if s.matched.Term == term { // a former leader's peer may have another entry at that index
					s.wanted = max(s.wanted, index)
				}
			})
		}
	}
}

// Replicated returns the last index that all peers with a pipeline have confirmed, or math.MaxUint64 if none has one.
func (t *Transport) Replicated() uint64 {
	least := uint64(math.MaxUint64)
	for p := range t.pipelines.Range {
		least = min(least, p.(*pipeline).current().matched.PrevLogEntry)
	}
	return least
}

func (p *pipeline) current() progress {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.progress
}

// update gives change access to the progress, and then starts a notice if one is due.
func (p *pipeline) update(change func(*progress)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	change(&p.progress)
	if p.progress.tellable() > p.progress.told {
		loop.Poke(p.noticeDue)
	}
}

func (s *progress) tellable() uint64 { return min(s.wanted, s.matched.PrevLogEntry) }

func (s *progress) sent(q *raft.AppendEntriesRequest) {
	s.noResponse++
	s.told = max(s.told, min(q.LeaderCommitIndex, q.PrevLogEntry+uint64(len(q.Entries))))
}

func (s *progress) confirmed(q *raft.AppendEntriesRequest) {
	s.noResponse--
	s.matched = *q
	if n := len(q.Entries); n > 0 {
		s.matched.PrevLogEntry, s.matched.PrevLogTerm = q.Entries[n-1].Index, q.Entries[n-1].Term
	}
	s.matched.Entries = nil
}

// sendNotices runs until the pipeline closes. It uses another connection, because a notice would take one of the
// pipeline's two places for a whole round trip.
func (p *pipeline) sendNotices() {
	for {
		select {
		case <-p.noticeDue:
		case <-p.done:
			return
		}
		if q, ok := p.nextNotice(); ok && !p.t.own.Silent() {
			p.t.bound(&q)
			// One try is enough, because the library's next request carries the index too.
			_ = p.t.NetworkTransport.AppendEntries(raft.ServerID(p.peer), raft.ServerAddress(p.peer), &q, new(raft.AppendEntriesResponse))
		}
	}
}

func (p *pipeline) nextNotice() (q raft.AppendEntriesRequest, ok bool) {
	p.update(func(s *progress) {
		q = s.matched
		q.LeaderCommitIndex = s.tellable()
		ok = q.LeaderCommitIndex > s.told
		s.told = max(s.told, q.LeaderCommitIndex)
	})
	return q, ok
}

// holdBack delays a request that would tell the peer nothing. It reports whether the request has become needless.
func (p *pipeline) holdBack(q *raft.AppendEntriesRequest) (needless bool) {
	if s := p.current(); len(q.Entries) > 0 || s.noResponse > 0 || s.matched.Term == 0 || s.matched.LeaderCommitIndex < q.PrevLogEntry {
		return false
	}
	select {
	case <-p.t.own.Beyond(q.PrevLogEntry):
		return true
	case <-p.t.SteppedDown.Wait(): // the library goes on with its heartbeats until this call returns
		return true
	case <-time.After(quietPause):
	case <-p.done:
	case <-p.t.done:
	}
	return false
}
