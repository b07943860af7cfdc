package hraft

import (
	"time"

	"github.com/hashicorp/raft"
)

// A heartbeat waits on the follower's main loop for the write before it, which takes up to four fsyncs if it opens a new
// segment. Followers open their segments at about the same entry, so on slow disks the leader would lose contact with all
// of them at once, and step down. The library's limit for that cannot change while it runs. Instead, the transport tells it
// that a follower is still there for as long as the follower's disk explains the delay.
//
// This only postpones stepping down. Reads and owner leases rely on Contacts, which records real responses only.
const (
	// excusedFsyncs covers the write that delayed the previous heartbeat, and one that opens a segment.
	excusedFsyncs = 5
	// excuseAfter is how long the library waits for a late heartbeat before it gets an excuse.
	excuseAfter = 250 * time.Millisecond
)

// heartbeat is a heartbeat in flight. resp and err are set when done is closed.
type heartbeat struct {
	done chan struct{}
	resp raft.AppendEntriesResponse
	err  error
}

type peerInTerm struct {
	id   raft.ServerID
	term uint64
}

// sendHeartbeat sends a heartbeat, or keeps waiting for the previous one if that was excused.
func (t *Transport) sendHeartbeat(id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	explained := excusedFsyncs * t.node.FsyncTime(string(id))
	if explained < excuseAfter {
		return t.appendEntries(id, target, args, resp)
	}

	beat := t.joinHeartbeat(id, target, *args)
	select {
	case <-beat.done:
	case <-time.After(excuseAfter):
		if time.Since(t.Contacts.At(string(id), args.Term)) < explained {
			*resp = raft.AppendEntriesResponse{Term: args.Term, Success: true}
			return nil
		}
		<-beat.done
	}

	*resp = beat.resp
	return beat.err
}

// joinHeartbeat returns the heartbeat that is in flight to a peer, and starts one if there is none.
func (t *Transport) joinHeartbeat(id raft.ServerID, target raft.ServerAddress, args raft.AppendEntriesRequest) *heartbeat {
	key := peerInTerm{id, args.Term}
	beat := &heartbeat{done: make(chan struct{})}
	if running, ok := t.heartbeats.LoadOrStore(key, beat); ok {
		return running.(*heartbeat)
	}

	// The goroutine ends with the RPC, at the latest when the transport closes.
	go func() {
		beat.err = t.appendEntries(id, target, &args, &beat.resp)
		t.heartbeats.Delete(key)
		close(beat.done)
	}()
	return beat
}
