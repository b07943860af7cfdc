package logread

import (
	"fmt"
	"sync"
	"sync/atomic"
	"unsafe"

	"github.com/hashicorp/raft"

	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
)

// The cache overhead per entry, request, event and extension attribute, in bytes.
const (
	entryOverhead     = 256
	requestOverhead   = 384
	extensionOverhead = int64(unsafe.Sizeof(event.Extension{}))
	eventOverhead     = int64(unsafe.Sizeof(event.Event{}))
)

// Entry is one decoded log entry. It is shared and must not be changed.
type Entry struct {
	Index uint64
	// Stamp is the entry's time in Unix nanoseconds; 0 for an entry that carries no commands.
	Stamp int64
	// Commands holds all raw commands, and Requests the decoded requests among them, in order.
	Commands [][]byte
	Requests []*Request
	// Lost marks the placeholder of a lost entry. See LostEntry.
	Lost bool

	// carries holds events copied from older entries. The state machine knows which copies are current.
	carries []*carry
	// preserved holds older entries, as far as they have the history of one channel.
	preserved map[preservedKey]*Entry
	// again is set unless the entry was the newest that had been read. See turn.go.
	again bool
	// large is set if the entry takes so much of the cache that readers could evict it from each other.
	large bool

	size int64 // guarded by the cache's mutex once the entry is in it
}

// Request holds the events of one ingest request, and the state machine's rejections.
type Request struct {
	Index        uint64
	Stamp        int64
	FirstOrdinal uint32

	// Rejected means that the whole request was rejected when it was applied, so none of its events exists.
	Rejected bool
	*event.Request

	entry   int // bytes of the log entry
	rejects *fsm.EntryRejects
	spans   []command.Span    // of carried events: where they were committed
	grow    func(bytes int64) // charges the cache for memory that only decoding reveals
	decode  sync.Once
	decoded atomic.Bool
	events  []event.Event
	err     error
}

// charge adds a request's memory to the entry's size. It counts the payload, a copy of the attributes, and the decoded
// events.
func (e *Entry) charge(req *Request, c *cache) *Request {
	e.size += requestOverhead + 2*int64(req.PayloadBytes()) + int64(req.Len())*eventOverhead
	req.grow = func(bytes int64) { c.grow(e, bytes) }
	return req
}

// Accepted reports whether the i-th event of the request exists, that is, was not rejected at apply.
func (req *Request) Accepted(i int) bool {
	if req.Rejected {
		return false
	}
	return req.rejects == nil || !req.rejects.Event(req.FirstOrdinal+uint32(i))
}

// skipAccepted passes up to n accepted events, beginning with the i-th event. It returns the index after them, and how many
// of the n remain for later requests.
func (req *Request) skipAccepted(i int, n uint64) (next int, remaining uint64) {
	if i >= req.Len() || req.Rejected {
		return req.Len(), n
	}
	if req.rejects == nil {
		passed := min(n, uint64(req.Len()-i))
		return i + int(passed), n - passed
	}

	for ; i < req.Len() && n > 0; i++ {
		if req.Accepted(i) {
			n--
		}
	}
	return i, n
}

// Position returns the position of the i-th event.
func (req *Request) Position(i int) event.Position {
	for _, x := range req.spans {
		if i < int(x.Count) {
			return event.Position{Index: x.Index, Ordinal: x.Ordinal + uint32(i)}
		}
		i -= int(x.Count)
	}
	return event.Position{Index: req.Index, Ordinal: req.FirstOrdinal + uint32(i)}
}

// StampOf is when the i-th event was committed, in Unix nanoseconds.
func (req *Request) StampOf(i int) int64 {
	for _, x := range req.spans {
		if i < int(x.Count) {
			return x.Stamp
		}
		i -= int(x.Count)
	}
	return req.Stamp
}

// Event returns the i-th event. The first call decompresses the request; the result is shared and must not be
// changed.
func (req *Request) Event(i int) (event.Event, error) {
	req.decode.Do(func() {
		req.events, req.err = req.Events()
		req.decoded.Store(true)

		var extensions int64
		for i := range req.events {
			extensions += int64(len(req.events[i].Extensions))
		}
		if extensions > 0 {
			req.grow(extensions * extensionOverhead)
		}
	})
	if req.err != nil {
		return event.Event{}, fmt.Errorf("request at %s: %w", req.Position(0), req.err)
	}
	return req.events[i], nil
}

// KeptAlive returns the bytes that the data of any one of the request's events keeps alive.
func (req *Request) KeptAlive() int {
	if req.Compressed() {
		return req.PayloadBytes()
	}
	return req.entry
}

// lostMark distinguishes a placeholder from Raft's own no-ops, which have no data.
const lostMark = "lost"

// LostEntry returns the placeholder that recovery writes for a lost entry. It is never applied, because the
// state already includes the lost entry. Its event count is unknown, so readers cannot count across it.
func LostEntry(index, term uint64) *raft.Log {
	return &raft.Log{Index: index, Term: term, Type: raft.LogNoop, Data: []byte(lostMark)}
}

func isLost(e *raft.Log) bool { return e.Type == raft.LogNoop && string(e.Data) == lostMark }

// LostError reports a permanently lost entry. Later events can be numbered only from the next point on.
type LostError struct{ Index uint64 }

func (e *LostError) Error() string {
	return fmt.Sprintf("entry %d is lost: it was damaged when this cluster was recovered, and its number of events is unknown", e.Index)
}
