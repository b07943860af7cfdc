package hraft

import (
	"math"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster/peer"
	"penstock/internal/loop"
)

// A follower learns of a commit from the leader's next request. Without new entries, the library sends an empty request
// every 10 to 20 ms, which is too slow for a follower that is waiting and too frequent for one that is up to date. A
// pipeline therefore sends its own commit notice to a waiting follower, and holds back the library's empty requests to an
// idle one.
//
// Raising CommitTimeout is no substitute for holding requests back, because the library also waits that long before it
// sends the rest of a truncated request, and before it starts again after a failure.

// quietPause is the longest time that a request without new information is held back. During that time the library can
// neither stop the pipeline nor transfer leadership to its peer, and it won't notice that the peer has restarted.
const quietPause = 250 * time.Millisecond

// progress is what a pipeline knows of its peer.
type progress struct {
	inFlight int // the number of requests that await a response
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

func (s *progress) sent(req *raft.AppendEntriesRequest) {
	s.inFlight++
	s.told = max(s.told, min(req.LeaderCommitIndex, req.PrevLogEntry+uint64(len(req.Entries))))
}

func (s *progress) confirmed(req *raft.AppendEntriesRequest) {
	s.inFlight--
	s.matched = *req
	if n := len(req.Entries); n > 0 {
		s.matched.PrevLogEntry, s.matched.PrevLogTerm = req.Entries[n-1].Index, req.Entries[n-1].Term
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

		if req, ok := p.nextNotice(); ok && !p.t.own.Silent() {
			p.t.bound(&req)
			// One try is enough, because the library's next request carries the index too.
			_ = p.t.NetworkTransport.AppendEntries(raft.ServerID(p.peer), raft.ServerAddress(p.peer), &req, new(raft.AppendEntriesResponse))
		}
	}
}

func (p *pipeline) nextNotice() (req raft.AppendEntriesRequest, ok bool) {
	p.update(func(s *progress) {
		req = s.matched
		req.LeaderCommitIndex = s.tellable()
		ok = req.LeaderCommitIndex > s.told
		s.told = max(s.told, req.LeaderCommitIndex)
	})
	return req, ok
}

// holdBack delays a request that would tell the peer nothing. It reports whether the request has become needless.
func (p *pipeline) holdBack(req *raft.AppendEntriesRequest) (needless bool) {
	s := p.current()
	idle := len(req.Entries) == 0 && s.inFlight <= 0
	knowsCommit := s.matched.Term != 0 && s.matched.LeaderCommitIndex >= req.PrevLogEntry
	if !idle || !knowsCommit {
		return false
	}

	select {
	case <-p.t.own.Beyond(req.PrevLogEntry):
		return true
	case <-p.t.SteppedDown.Wait(): // the library goes on with its heartbeats until this call returns
		return true
	case <-time.After(quietPause):
	case <-p.done:
	case <-p.t.done:
	}
	return false
}
