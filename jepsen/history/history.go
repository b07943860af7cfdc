// Package history records a run: client operations, faults and node observations. Each writer has its own
// JSONL file, outside the volumes that receive faults.
//
// Times are monotonic and count from the start of the run. An unknown outcome is always "info", never "ok" or
// "fail". The files can be read back, so a run can be checked again.
package history

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sort"
	"strconv"
	"strings"
	"sync"
	"time"
)

// Type is the type of a record.
type Type string

// The record types, as in Jepsen.
const (
	Invoke Type = "invoke"
	OK     Type = "ok"   // certainly done, and the whole response was parsed
	Fail   Type = "fail" // certainly not done
	Info   Type = "info" // outcome unknown
)

// The functions of client operations.
const (
	Write       = "write"        // ingest of one or more events
	WriteOffset = "write-offset" // ingest together with a source offset
	ReadOffset  = "read-offset"  // linearizable read of a source offset
	FinalOffset = "final-offset" // the same, of every partition at every node after the heal
	Tail        = "tail"         // one page of committed events
	FinalTail   = "final-tail"   // the same, after the heal
	Resend      = "resend"       // ingest of one event of the timed channel: the first, and each time that its id is sent again
	DeadLetters = "dead-letters" // the dead letters of the timed channel that were not listed before

	Enqueue     = "enqueue"      // SendMessage; a Seen has the body as ID, and the MessageId as Position
	Receive     = "receive"      // ReceiveMessage
	Acknowledge = "acknowledge"  // DeleteMessage
	ChangeLease = "change-lease" // ChangeMessageVisibility
	ReplayTo    = "replay-to"    // a replay of one dead letter into the queue Channel

	// The client of these operations is named after the one delayed event that it follows.
	Schedule      = "schedule"       // ingest of the event
	Cancel        = "cancel"         // a cancellation by its producer or by an operator
	SendNow       = "send-now"       // a request to send it before it is due
	ReplayDelayed = "replay-delayed" // a replay by its position, which must still wait for the due time
	ReplayPoison  = "replay-poison"  // the same for an event that is poison, by its id
)

// NotPending is the Problem of a Cancel that has found no such event.
const NotPending = "not_pending"

// The queues between which move tasks run. The body of a message is "QUEUE GROUP NUMBER".
const (
	MoveSource      = "queue-move-from.fifo"
	MoveDestination = "queue-move-to.fifo"
)

// Seen is one event as tail shows it.
type Seen struct {
	Source   string `json:"s"`
	ID       string `json:"id"`
	Position string `json:"pos"`
	Key      string `json:"key,omitempty"`
	Sum      string `json:"sum,omitempty"`      // short hash of the data
	Receives int    `json:"receives,omitempty"` // of a queue's message
	Copy     string `json:"copy,omitempty"`     // tells the copies of a message apart, in a queue that gets replays
}

// Ack is the ingest response for one event.
type Ack struct {
	ID          string `json:"id"`
	Source      string `json:"source,omitempty"`
	Position    string `json:"position,omitempty"`
	DuplicateOf string `json:"duplicate_of,omitempty"`
	Conflict    bool   `json:"conflict,omitempty"`
}

// Offset is a source offset; in a read a nil *Offset is "none".
type Offset struct {
	Position uint64 `json:"position"`
	Record   uint64 `json:"record"`
	Closed   bool   `json:"closed,omitempty"`
}

// Op is one line of a client's history. Client and Seq tie an invocation to its completion.
type Op struct {
	T       int64  `json:"t"` // ns since the start of the run
	Type    Type   `json:"type"`
	Client  string `json:"client"`
	Seq     uint64 `json:"op"`
	F       string `json:"f"`
	Node    string `json:"node,omitempty"`
	Channel string `json:"channel,omitempty"`

	Source    string        `json:"source,omitempty"`
	Partition string        `json:"partition,omitempty"`
	IDs       []string      `json:"ids,omitempty"`
	Sums      []string      `json:"sums,omitempty"`
	Traits    []Trait       `json:"traits,omitempty"`
	Offset    *Offset       `json:"offset,omitempty"`
	From      string        `json:"from,omitempty"`
	Lease     time.Duration `json:"lease,omitempty"`
	Due       int64         `json:"due,omitempty"` // of a delayed event, in ns since the start of the run

	Status  int    `json:"status,omitempty"`
	Problem string `json:"problem,omitempty"`
	Error   string `json:"error,omitempty"`
	Index   uint64 `json:"index,omitempty"`
	Acks    []Ack  `json:"acks,omitempty"`
	Seen    []Seen `json:"seen,omitempty"`
	Next    string `json:"next,omitempty"`
}

// Fault is one line of the nemesis's history.
type Fault struct {
	T       int64    `json:"t"`
	Phase   string   `json:"phase"` // one of those below
	ID      int      `json:"id"`    // ties the phases of one activation
	Kind    string   `json:"kind"`
	Targets []string `json:"targets,omitempty"`
	Detail  string   `json:"detail,omitempty"`
	Wall    int64    `json:"wall,omitempty"` // unix ns, to compare with the destinations' times
	Window  int      `json:"window,omitempty"`
}

// The phases of a fault.
const (
	Begin     = "begin"
	Confirmed = "confirmed"
	End       = "end"
	Error     = "error"
	Note      = "note"
	Skipped   = "skipped"   // it began, and there was nothing it could do
	Started   = "started"   // a node's process was started
	Woke      = "woke"      // a paused active node of a bucket was continued
	Exited    = "exited"    // a node's process ended
	Violation = "violation" // the product reacted in a way it must not, e.g. ran on after a failed fsync
)

// Observation is a node's self-reported status at one moment.
type Observation struct {
	T           int64             `json:"t"`
	Node        string            `json:"node"`
	Up          bool              `json:"up"`
	State       string            `json:"state,omitempty"`
	Leader      string            `json:"leader,omitempty"`
	Term        uint64            `json:"term,omitempty"`
	Commit      uint64            `json:"commit,omitempty"`
	Applied     uint64            `json:"applied,omitempty"`
	First       uint64            `json:"first,omitempty"`
	Last        uint64            `json:"last,omitempty"`
	Hashes      map[string]string `json:"hashes,omitempty"` // state hashes, keyed by hash number k or workload.StateAt(index)
	Incarnation uint64            `json:"incarnation,omitempty"`
}

// Clock gives times since the start of a run, from the monotonic clock.
type Clock struct{ start time.Time }

// NewClock starts a run's clock.
func NewClock() Clock { return Clock{start: time.Now()} }

// Now returns the time since the start in nanoseconds.
func (c Clock) Now() int64 { return int64(time.Since(c.start)) }

// Writer appends records of one kind to one file. Safe for concurrent use.
type Writer[T any] struct {
	mu      sync.Mutex
	path    string
	f       *os.File
	buf     *bufio.Writer
	records int
	err     error
}

// countSuffix names the file that holds a history's number of records. It is written when the history is closed.
const countSuffix = ".records"

// Create opens a new history file.
func Create[T any](path string) (*Writer[T], error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return nil, fmt.Errorf("history: %w", err)
	}
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, fmt.Errorf("history: %w", err)
	}
	return &Writer[T]{path: path, f: f, buf: bufio.NewWriterSize(f, 1<<16)}, nil
}

// Append writes one record. Close returns the first error, because an incomplete history is not valid evidence.
func (w *Writer[T]) Append(record T) {
	line, err := json.Marshal(record)

	w.mu.Lock()
	defer w.mu.Unlock()

	if err == nil {
		_, err = w.buf.Write(append(line, '\n'))
	}
	w.records++
	if w.err == nil {
		w.err = err
	}
}

// Close flushes and syncs, and writes down how many records there are.
func (w *Writer[T]) Close() error {
	w.mu.Lock()
	defer w.mu.Unlock()

	err := errors.Join(w.err, w.buf.Flush(), w.f.Sync(), w.f.Close())
	return errors.Join(err, os.WriteFile(w.path+countSuffix, strconv.AppendInt(nil, int64(w.records), 10), 0o644))
}

// ReadWhole is like Read, but also fails if the file is incomplete. It still returns the records found.
func ReadWhole[T any](path string) ([]T, error) {
	records, err := Read[T](path)
	if err != nil {
		return records, err
	}

	count, countErr := os.ReadFile(path + countSuffix)
	want, atoiErr := strconv.Atoi(string(count))
	if countErr != nil || atoiErr != nil {
		return records, fmt.Errorf("history %s was never closed: %w", path, errors.Join(countErr, atoiErr))
	}
	if want != len(records) {
		return records, fmt.Errorf("history %s has %d records of %d", path, len(records), want)
	}
	return records, nil
}

// Read loads one file of records.
func Read[T any](path string) ([]T, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("history: %w", err)
	}
	defer f.Close()

	var records []T
	dec := json.NewDecoder(bufio.NewReaderSize(f, 1<<20))
	for {
		var r T
		if err := dec.Decode(&r); errors.Is(err, io.EOF) {
			return records, nil
		} else if err != nil {
			return records, fmt.Errorf("history %s, record %d: %w", path, len(records)+1, err)
		}
		records = append(records, r)
	}
}

// ReadOps loads all client histories in a directory, sorted by time. It loads incomplete ones as far as
// possible and lists them in the error.
func ReadOps(dir string) ([]Op, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf("history: %w", err)
	}

	var ops []Op
	var errs []error
	for _, e := range entries {
		if !strings.HasSuffix(e.Name(), ".jsonl") {
			continue
		}
		more, err := ReadWhole[Op](filepath.Join(dir, e.Name()))
		errs = append(errs, err)
		ops = append(ops, more...)
	}

	sort.SliceStable(ops, func(i, j int) bool { return ops[i].T < ops[j].T })
	return ops, errors.Join(errs...)
}
