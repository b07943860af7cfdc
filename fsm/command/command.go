package command

import (
	"fmt"
	"math"

	"penstock/event"
	"penstock/fsm/internal/wire"
	"penstock/internal/delivery"
)

// Command is one command. Append appends [kind][version][body].
type Command interface {
	Kind() Kind
	Append(dst []byte) []byte
}

// ClusterInit sets the cluster's identity and the key for its dedup hashes. The first one wins. A later one with
// another id marks a recovery: the events after it get batch ids of their own.
type ClusterInit struct {
	ClusterID [16]byte
	Key       event.HashKey
	Name      string
}

// Request is the events of one ingest request. Body has the format of docs/internals/format/request.md.
type Request struct{ Body []byte }

// ChannelPut creates or changes a channel. Spec is the canonical JSON of a spec that the proposing node
// validated.
type ChannelPut struct {
	Spec      []byte
	IfVersion uint64 // required current version; 0 skips the check
	Discard   bool   // allow removing emitters with open deliveries, and discard those
}

// CheckedPut is a ChannelPut with one more condition: no new emitter's start may miss events that the channel still has. The
// proposer has checked that already, but deliveries can finish before the commit. It fails with Conflict.
type CheckedPut struct{ Put ChannelPut }

// IfAbsent is the IfVersion of a ChannelPut that may only create its channel.
const IfAbsent = math.MaxUint64

// ChannelDelete removes a channel.
type ChannelDelete struct {
	Name    string
	Discard bool
	// IfIndex and IfVersion are the required creation index and version. An IfIndex of 0 skips the check.
	IfIndex, IfVersion uint64
}

// Tick closes the batches that are past their linger time at the entry's stamp, and removes drained emitters.
type Tick struct{}

// Assign sets the owners of emitters. Each item is applied independently and starts a new epoch.
type Assign struct{ Items []Assignment }

// Assignment makes Node the owner if the emitter's epoch is still IfEpoch. An empty Node means no owner.
type Assignment struct {
	delivery.EmitterRef
	Node    string
	IfEpoch uint64
}

// Handover asks live owners to pass on their emitters. Each owner finishes its attempts, commits the
// outcomes, and then assigns the emitter to Node. Items are applied independently and keep the epoch.
type Handover struct{ Items []Assignment }

// Outcomes reports delivery results. It is valid only from the emitter's owner in the current epoch.
type Outcomes struct {
	delivery.EmitterRef
	Epoch    uint64
	Node     string
	Outcomes []Outcome
}

// Carry copies old events that are still needed to the end of the log, so that old segments can be deleted
// (docs/internals/design/retention.md#carrying). It covers consecutive events of one channel. Their positions, ids, order and
// delivery state do not change.
type Carry struct {
	ChannelIndex uint64
	First        uint64 // sequence number
	Old          uint64 // entry of their previous carry, or 0; a mismatch voids the command
	Spans        []Span // their original positions
	Body         []byte // a request of just these events
}

// Span is the positions of Count events with consecutive ordinals in one entry.
type Span struct {
	event.Position
	Count uint32
	Stamp int64 // of the entry
}

// CountSpans returns the number of events in spans.
func CountSpans(spans []Span) (n uint64) {
	for i := range spans {
		n += uint64(spans[i].Count)
	}
	return n
}

// Yield raises the horizon to Index regardless of retention.keep, but never above the floor. A node proposes
// it when its disk or log is nearly full.
type Yield struct{ Index uint64 }

// DedupBound limits the memory for the producer ids of all channels, in bytes.
type DedupBound struct{ Bytes uint64 }

// AuditIntent records an operator action before it runs (I9, P9). A duplicate ID has no effect.
type AuditIntent struct {
	ID                               [16]byte
	Actor, Action, Reason, RequestID string
	Targets                          []string
}

// AuditOutcome closes an intent. The first outcome wins.
type AuditOutcome struct {
	ID     [16]byte
	Result string // success | failure | rejected | timeout | unknown
	Detail string
}

// Feature raises the feature level of the cluster.
type Feature struct{ Level uint64 }

// EmitterPause stops or resumes the attempts of an emitter; deliveries stay pending.
type EmitterPause struct {
	delivery.EmitterRef
	Paused bool
}

// Kind implements Command.
func (ClusterInit) Kind() Kind   { return KindClusterInit }
func (Request) Kind() Kind       { return KindRequest }
func (ChannelPut) Kind() Kind    { return KindChannelPut }
func (CheckedPut) Kind() Kind    { return KindCheckedPut }
func (ChannelDelete) Kind() Kind { return KindChannelDelete }
func (Tick) Kind() Kind          { return KindTick }
func (Assign) Kind() Kind        { return KindAssign }
func (Outcomes) Kind() Kind      { return KindOutcomes }
func (Carry) Kind() Kind         { return KindCarry }
func (AuditIntent) Kind() Kind   { return KindAuditIntent }
func (AuditOutcome) Kind() Kind  { return KindAuditOutcome }
func (Feature) Kind() Kind       { return KindFeature }
func (EmitterPause) Kind() Kind  { return KindEmitterPause }
func (Yield) Kind() Kind         { return KindYield }
func (Handover) Kind() Kind      { return KindHandover }
func (DedupBound) Kind() Kind    { return KindDedupBound }

// version is the only command version that this binary reads and writes.
const version = 1

// Encode returns the bytes of one command.
func Encode(c Command) []byte { return c.Append(nil) }

// Split returns a command's kind and its body, which aliases b. It returns ErrUnknown for an unknown kind or
// version.
func Split(b []byte) (Kind, []byte, error) {
	if len(b) < 2 {
		return 0, nil, fmt.Errorf("decode command: %w: %d bytes", ErrMalformed, len(b))
	}

	k := Kind(b[0])
	if k < KindClusterInit || k > LastKind || b[1] != version {
		return 0, nil, fmt.Errorf("decode command: kind %d version %d: %w", b[0], b[1], ErrUnknown)
	}
	return k, b[2:], nil
}

// Decode reads one command. Byte slices in it alias b.
func Decode(b []byte) (Command, error) {
	k, body, err := Split(b)
	if err != nil {
		return nil, err
	}

	r := wire.NewReader(body)
	c := kinds[k].decode(&r)
	if err := r.Done(); err != nil {
		return nil, fmt.Errorf("decode %s: %w", k, err)
	}
	return c, nil
}
