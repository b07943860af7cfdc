package logread

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster"
	"penstock/internal/waitlock"
)

// entryMethod asks a member for one applied log entry. The peer frame has the CRC, and a new format needs a new
// name. The response ends after first if the member's log begins above the index.
//
//	request  | index u64le |
//	response  | first index of the member's log u64le | raft type 1 | data |
const entryMethod = "job.entry"

const (
	// fetchTimeout limits one request to another member.
	fetchTimeout = 5 * time.Second
	// firstIndexTTL is how long the members' first indexes are remembered.
	firstIndexTTL = time.Second
)

// Members is the part of cluster.Cluster that a ClusterLog uses.
type Members interface {
	Members() []cluster.Member
	Call(ctx context.Context, nodeID, method string, body []byte) ([]byte, error)
	Handle(method string, fn func(ctx context.Context, from string, body []byte) ([]byte, error))
}

// ClusterLog is this node's log, extended by the older entries of other members. Clients and jobs may read from the
// horizon on, but a node that got its state from a snapshot lacks those entries until it has copied them, and a small one
// may never have them all. It is safe for concurrent use.
type ClusterLog struct {
	self    string
	own     Log
	state   State
	members Members

	mu      waitlock.Mutex // held while the members are asked
	askedAt time.Time
	lowest  uint64 // first index of the members that responded then
}

// NewClusterLog returns the log of the member self, and lets other members read own.
func NewClusterLog(self string, own Log, state State, members Members) *ClusterLog {
	l := &ClusterLog{self: self, own: own, state: state, members: members}
	members.Handle(entryMethod, l.Serve)
	return l
}

// FirstIndex implements Log. It asks the other members only if this node lacks entries above the horizon.
func (l *ClusterLog) FirstIndex() (uint64, error) {
	first, err := l.own.FirstIndex()
	if err != nil || first <= max(l.state.Horizon(), 1) {
		return first, err
	}

	l.mu.Lock()
	defer l.mu.Unlock()

	if time.Since(l.askedAt) >= firstIndexTTL {
		l.lowest = first
		for _, m := range l.others() {
			if response, err := l.ask(m, 0); err == nil && binary.LittleEndian.Uint64(response) > 0 {
				l.lowest = min(l.lowest, binary.LittleEndian.Uint64(response))
			}
		}
		l.askedAt = time.Now()
	}
	return min(first, l.lowest), nil
}

// fetches reports whether GetLog may ask other members for the entry.
func (l *ClusterLog) fetches(index uint64) bool {
	first, err := l.own.FirstIndex()
	return err == nil && index < first && index >= l.state.Horizon()
}

func (l *ClusterLog) others() []cluster.Member {
	return slices.DeleteFunc(slices.Clone(l.members.Members()), func(m cluster.Member) bool { return m.ID == l.self })
}

// ErrNoResponse means that only a member that does not respond may have an entry.
var ErrNoResponse = errors.New("this node lacks the entry, and a member that may have it does not respond")

// GetLog implements Log. It returns a GoneError only if no member has the entry.
func (l *ClusterLog) GetLog(index uint64, out *raft.Log) error {
	err := l.find(index, out)
	if !errors.As(err, new(*GoneError)) {
		return err
	}

	// The members are asked one after another, so an entry can slip through: a member copies it after we have asked, and
	// its last holder then deletes it or leaves. That member has it now, so a second round finds it.
	return l.find(index, out)
}

// find looks for an entry in this node's log, and then asks each other member once.
func (l *ClusterLog) find(index uint64, out *raft.Log) error {
	// Try this node's log first, and decide afterwards, because it may delete its copied history at any time.
	if err := l.own.GetLog(index, out); !errors.Is(err, raft.ErrLogNotFound) || index < l.state.Horizon() {
		return err
	}

	first, err := l.own.FirstIndex()
	if err != nil {
		return err
	}
	if index >= first {
		// Either the log has not reached the entry yet, or this node has just copied it.
		return l.own.GetLog(index, out)
	}

	var noResponse error
	for _, m := range l.others() {
		response, err := l.ask(m, index)
		switch {
		case err != nil:
			noResponse = fmt.Errorf("%w: %s: %w", ErrNoResponse, m.ID, err)
		case len(response) > 8:
			*out = raft.Log{Index: index, Type: raft.LogType(response[8]), Data: response[9:]}
			return nil
		default:
			first = min(first, binary.LittleEndian.Uint64(response))
		}
	}

	if noResponse != nil {
		return noResponse
	}
	return &GoneError{Index: index, First: first}
}

func (l *ClusterLog) ask(m cluster.Member, index uint64) ([]byte, error) {
	// Skip an unreachable member, or every entry would wait for the timeout.
	if !m.Reachable {
		return nil, errors.New("it is unreachable")
	}

	ctx, cancel := context.WithTimeout(context.Background(), fetchTimeout)
	defer cancel()
	response, err := l.members.Call(ctx, m.ID, entryMethod, binary.LittleEndian.AppendUint64(nil, index))
	if err == nil && len(response) < 8 {
		err = fmt.Errorf("its response has %d bytes, want at least 8", len(response))
	}
	return response, err
}

// Serve responds to the request of another member.
func (l *ClusterLog) Serve(_ context.Context, _ string, body []byte) ([]byte, error) {
	if len(body) != 8 {
		return nil, fmt.Errorf("the request has %d bytes, want 8", len(body))
	}

	index := binary.LittleEndian.Uint64(body)
	if applied, _ := l.state.Applied(); index > applied { // a later entry may not be committed
		return nil, fmt.Errorf("entry %d is not applied yet", index)
	}

	first, err := l.own.FirstIndex()
	response := binary.LittleEndian.AppendUint64(nil, first)
	if err != nil || index < max(first, 1) {
		return response, err
	}

	var entry raft.Log
	if err := l.own.GetLog(index, &entry); err != nil {
		return nil, err
	}
	return append(append(response, byte(entry.Type)), entry.Data...), nil
}
