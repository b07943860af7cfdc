package command

import (
	"fmt"

	"penstock/event"
	"penstock/fsm/internal/wire"
)

// Status is the result code of a command. The numbers are part of the format. Any status but OK means that
// the command had no effect. Assign and Handover still apply their other items.
type Status uint8

// The statuses.
const (
	OK              Status = 1
	StaleSpec       Status = 2  // the request was validated against another spec version; validate again and retry
	NoSuchChannel   Status = 3  // also if the channel was deleted and recreated
	DedupFull       Status = 4  // no space for more ids, and on_full is reject
	Malformed       Status = 5  // the command is invalid
	StaleEpoch      Status = 6  // the owner or epoch has changed
	NoSuchEmitter   Status = 7  // the emitter, the source or its channel does not exist
	VersionMismatch Status = 8  // IfVersion does not match, or the source has moved on
	HasDeliveries   Status = 9  // the removal would lose deliveries, and Discard is not set
	TooMany         Status = 10 // a limit on channels, emitters, partitions, open intents or carried spans
	NoSuchIntent    Status = 11 // the required audit intent is missing or closed (I9)
	AlreadyClosed   Status = 12 // the intent has another outcome, or the source's request is already committed
	NotNeeded       Status = 13 // the events of a carry are no longer needed, or have moved
	Restoring       Status = 14 // a restore holds the channel, so it takes no new events yet
	Conflict        Status = 15 // from feature level 2: the events in Dups reuse ids for other content, or a CheckedPut would miss events
	Held            Status = 16 // from feature level 2: the cluster is held, so no channel takes new events
)

var statusNames = [...]string{
	OK:              "ok",
	StaleSpec:       "stale-spec",
	NoSuchChannel:   "no-such-channel",
	DedupFull:       "dedup-full",
	Malformed:       "malformed",
	StaleEpoch:      "stale-epoch",
	NoSuchEmitter:   "no-such-emitter",
	VersionMismatch: "version-mismatch",
	HasDeliveries:   "has-deliveries",
	TooMany:         "too-many",
	NoSuchIntent:    "no-such-intent",
	AlreadyClosed:   "already-closed",
	NotNeeded:       "not-needed",
	Restoring:       "restoring",
	Conflict:        "conflict",
	Held:            "held",
}

// String returns the status's name.
func (s Status) String() string {
	if int(s) < len(statusNames) && statusNames[s] != "" {
		return statusNames[s]
	}
	return "unknown"
}

// A result starts with its kind and a version. Results are sent between nodes but never stored.
const (
	resultRequest  = 0xB1
	resultChannel  = 0xB2
	resultOutcomes = 0xB3
	resultPlain    = 0xB4
)

// Result is satisfied by the result types, each with itself as R.
type Result[R any] interface {
	Append(dst []byte) []byte
	decode(result []byte) (R, error)
	malformed(why string) R
}

// MalformedResult returns the result of a command whose body cannot be decoded. Only some result types keep the reason.
func MalformedResult[R Result[R]](reason error) (r R) { return r.malformed(reason.Error()) }

func (RequestResult) malformed(string) RequestResult   { return RequestResult{Status: Malformed} }
func (OutcomesResult) malformed(string) OutcomesResult { return OutcomesResult{Status: Malformed} }
func (LettersResult) malformed(string) LettersResult   { return LettersResult{Status: Malformed} }

func (ChannelResult) malformed(why string) ChannelResult {
	return ChannelResult{Status: Malformed, Message: why}
}

func (PlainResult) malformed(why string) PlainResult {
	return PlainResult{Status: Malformed, Message: why}
}

// RequestResult is the result of Request.
type RequestResult struct {
	Status       Status
	Index        uint64 // of the entry
	FirstOrdinal uint32 // of the request's first event in the entry
	Count        uint32 // events of the request; Count = Accepted + Duplicates when OK
	Accepted     uint32
	Duplicates   uint32
	Poisoned     uint32 // accepted events that are poison for every emitter
	Dups         []Dup  // by ordinal
	// Timeline is the entry that began the newest timeline. A node must have applied it to compute the ids of these events. It is 0
	// below feature level 2.
	Timeline uint64 `level:"2"`
}

// Dup is one event that was not accepted because its producer id was seen before.
type Dup struct {
	Ordinal  uint32         // within the entry
	Of       event.Position // the original event
	Conflict bool           // its content differs from the original
}

// ChannelResult is the result of ChannelPut and ChannelDelete.
type ChannelResult struct {
	Status  Status
	Index   uint64 // creation index of the channel
	Version uint64 // of its spec
	Changed bool   // false if the spec was identical
	Message string // the reason for a rejection, or else what the change has given up
	Losses  Losses // zero after a rejection
}

// Losses counts what a ChannelPut or ChannelDelete gives up with the emitters that it removes.
type Losses struct {
	Events uint64 // pending, dead and poison deliveries
	Jobs   uint64 // unfinished jobs that are aborted
}

// OutcomesResult is the result of Outcomes.
type OutcomesResult struct{ Status Status }

// PlainResult is the result of every other command.
type PlainResult struct {
	Status  Status
	Message string
}

// Append appends the result.
//
//	+------+---+--------+-------+---------------+-------+----------+----------+-------+----------------------------+
//	| 0xB1 | 1 | status | index | first ordinal | count | accepted | poisoned | count | duplicates                 |
//	+------+---+--------+-------+---------------+-------+----------+----------+-------+----------------------------+
//	  1      1   1        n       n               n       n          n          n       { ordinal - first ordinal  n,
//	                                                                                     of n n, conflict b } ...
//
// From feature level 2, | timeline n | follows.
func (r RequestResult) Append(dst []byte) []byte {
	dst = wire.AppendUint(append(dst, resultRequest, version, byte(r.Status)), r.Index)
	dst = wire.AppendUint(dst, uint64(r.FirstOrdinal))
	dst = wire.AppendUint(dst, uint64(r.Count))
	dst = wire.AppendUint(dst, uint64(r.Accepted))
	dst = wire.AppendUint(dst, uint64(r.Poisoned))

	dst = wire.AppendUint(dst, uint64(len(r.Dups)))
	for _, d := range r.Dups {
		dst = wire.AppendUint(dst, uint64(d.Ordinal-r.FirstOrdinal))
		dst = wire.AppendBool(appendPosition(dst, d.Of), d.Conflict)
	}

	if r.Timeline == 0 {
		return dst
	}
	return wire.AppendUint(dst, r.Timeline)
}

// DecodeRequestResult reads the result of a Request.
func DecodeRequestResult(b []byte) (RequestResult, error) {
	r, status, err := openResult(b, resultRequest)
	if err != nil {
		return RequestResult{}, err
	}

	res := RequestResult{
		Status:       status,
		Index:        r.Uint(),
		FirstOrdinal: r.Uint32(),
		Count:        r.Uint32(),
		Accepted:     r.Uint32(),
		Poisoned:     r.Uint32(),
	}

	n := r.Count(4)
	for range n {
		res.Dups = append(res.Dups, Dup{Ordinal: res.FirstOrdinal + r.Uint32(), Of: readPosition(&r), Conflict: r.Bool()})
	}
	res.Duplicates = uint32(n)

	if r.Len() > 0 {
		res.Timeline = r.Uint()
	}
	return res, closeResult(&r)
}

// Append appends | 0xB2 | 1 | status | index n | version n | changed b | message s |, and then | events n | jobs n | if
// there are losses.
func (r ChannelResult) Append(dst []byte) []byte {
	dst = wire.AppendUint(append(dst, resultChannel, version, byte(r.Status)), r.Index)
	dst = wire.AppendBool(wire.AppendUint(dst, r.Version), r.Changed)
	dst = wire.AppendString(dst, cutText(r.Message, maxText))
	if r.Losses == (Losses{}) {
		return dst
	}
	return wire.AppendUint(wire.AppendUint(dst, r.Losses.Events), r.Losses.Jobs)
}

// DecodeChannelResult reads the result of a ChannelPut or ChannelDelete.
func DecodeChannelResult(b []byte) (ChannelResult, error) {
	r, status, err := openResult(b, resultChannel)
	if err != nil {
		return ChannelResult{}, err
	}

	res := ChannelResult{Status: status, Index: r.Uint(), Version: r.Uint(), Changed: r.Bool(), Message: r.String(maxText)}
	if r.Len() > 0 {
		res.Losses = Losses{Events: r.Uint(), Jobs: r.Uint()}
		if res.Losses == (Losses{}) {
			r.Fail("losses of zero")
		}
	}
	return res, closeResult(&r)
}

// Append appends | 0xB3 | 1 | status |.
func (r OutcomesResult) Append(dst []byte) []byte {
	return append(dst, resultOutcomes, version, byte(r.Status))
}

// DecodeOutcomesResult reads the result of an Outcomes.
func DecodeOutcomesResult(b []byte) (OutcomesResult, error) {
	r, status, err := openResult(b, resultOutcomes)
	if err != nil {
		return OutcomesResult{}, err
	}
	return OutcomesResult{Status: status}, closeResult(&r)
}

// Append appends | 0xB4 | 1 | status | message s |.
func (r PlainResult) Append(dst []byte) []byte {
	return wire.AppendString(append(dst, resultPlain, version, byte(r.Status)), cutText(r.Message, maxText))
}

// DecodePlainResult reads the result of any other command.
func DecodePlainResult(b []byte) (PlainResult, error) {
	r, status, err := openResult(b, resultPlain)
	if err != nil {
		return PlainResult{}, err
	}

	res := PlainResult{Status: status, Message: r.String(maxText)}
	return res, closeResult(&r)
}

func openResult(b []byte, want byte) (wire.Reader, Status, error) {
	if len(b) < 3 || b[0] != want {
		return wire.Reader{}, 0, fmt.Errorf("decode result: %w: %d bytes, want kind 0x%02x", ErrMalformed, len(b), want)
	}
	if b[1] != version {
		return wire.Reader{}, 0, fmt.Errorf("decode result: version %d: %w", b[1], ErrUnknown)
	}

	s := Status(b[2])
	if s < OK || int(s) >= len(statusNames) {
		return wire.Reader{}, 0, fmt.Errorf("decode result: status %d: %w", b[2], ErrUnknown)
	}
	return wire.NewReader(b[3:]), s, nil
}

func closeResult(r *wire.Reader) error {
	if err := r.Done(); err != nil {
		return fmt.Errorf("decode result: %w", err)
	}
	return nil
}
