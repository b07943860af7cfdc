package apitype

import (
	"strconv"
	"time"
)

// The headers of a response to an ingest request. Their values are node ids. HeaderLeader is absent if the node knows no
// leader.
const (
	HeaderNode   = "Penstock-Node"
	HeaderLeader = "Penstock-Leader"
)

// A request with ?detail=1 can set the header HeaderPrefer to PreferMinimal, which allows a response with SendResult.First.
// Nodes of 0.3.0 ignore the header.
const (
	HeaderPrefer  = "Prefer"
	PreferMinimal = "return=minimal"
)

// SendResult is the response to a committed ingest request. Each of its events is stored now or was before.
type SendResult struct {
	Index      uint64 `json:"index"` // of the log entry
	Accepted   int    `json:"accepted"`
	Duplicates int    `json:"duplicates"`
	Poisoned   int    `json:"poisoned"`            // invalid, but kept
	Conflicts  int    `json:"conflicts,omitempty"` // events with the id of a different or cancelled event
	// Conflicting lists the conflicts in the order of the request, up to the first 1,000.
	Conflicting []ConflictingEvent `json:"conflicting,omitempty"`
	Events      []SentEvent        `json:"events,omitempty"` // only with ?detail=1
	// First is the position of the first event, and each further event has the next ordinal. With "Prefer: return=minimal",
	// it replaces the list of events if all of them are new and valid CloudEvents.
	First Position `json:"first,omitzero"`
}

// ConflictingEvent is an event that is not delivered, because its source and id belong to a different or cancelled event.
type ConflictingEvent struct {
	Ordinal     int      `json:"ordinal"` // the number of the event in the request, from 0
	ID          string   `json:"id"`
	DuplicateOf Position `json:"duplicate_of"` // the position of the event that is stored
	// KeptAs is the new id under which this request has stored the event as poison.
	KeptAs string `json:"kept_as,omitempty"`
}

// SentEvent is the result for one event of a request.
type SentEvent struct {
	ID       string   `json:"id"`
	Source   string   `json:"source"`
	Position Position `json:"position"`
	// DuplicateOf is the position of the original. Conflict means that the original has other content or was cancelled.
	DuplicateOf *Position `json:"duplicate_of,omitempty"`
	Conflict    bool      `json:"conflict,omitempty"`

	// Deduplicated is false if the server generated the id, in which case sending the event again creates a second event.
	Deduplicated bool `json:"deduplicated"`
	// Poisoned means that the event is invalid or a conflict, and that the channel keeps it as poison.
	Poisoned bool `json:"poisoned,omitempty"`
}

// SourceOffset is a producer's progress in one partition of its source. The server never lowers a field.
type SourceOffset struct {
	Position uint64 `json:"position"` // defined by the source, such as a byte offset or an LSN
	Record   uint64 `json:"record"`   // counts records within Position's unit
	Closed   bool   `json:"closed"`   // the source has ended
}

// String returns POSITION:RECORD[:closed], the form of the parameter ?offset=.
func (o SourceOffset) String() string {
	s := strconv.FormatUint(o.Position, 10) + ":" + strconv.FormatUint(o.Record, 10)
	if o.Closed {
		s += ":closed"
	}
	return s
}

// Offset is the committed offset of a source and partition.
type Offset struct {
	Source    string `json:"source"`
	Partition string `json:"partition"`
	SourceOffset
	Hex string `json:"hex"` // the 24 bytes as they are stored
}

// OffsetList has the offsets of a channel that the caller may read.
type OffsetList struct {
	Offsets []Offset `json:"offsets"`
}

// PreviousOffsetHeader says at which source offset a request's part of the input begins. It is a header, so that older nodes ignore it.
const PreviousOffsetHeader = "Penstock-Previous-Offset"

// OffsetReleaseRequest lets offsets move again that are held back after a restore or a recovery.
type OffsetReleaseRequest struct {
	Source    string  `json:"source"`
	Partition *string `json:"partition,omitempty"` // absent for all of the source's partitions, including future ones
	Reason    string  `json:"reason,omitempty"`
}

// OffsetRelease says how many offsets will follow their producer's next request.
type OffsetRelease struct {
	Released int `json:"released"`
}

// PublishRequest asks the leader to bring the offsets table up to date now.
type PublishRequest struct {
	All      bool `json:"all,omitempty"`       // also write the offsets that seem up to date
	TakeOver bool `json:"take_over,omitempty"` // take the table from another cluster of this name
}

// Published says that the offsets table is at least as new as the log index Through.
type Published struct {
	Generation uint64 `json:"generation"`
	Through    uint64 `json:"through"`
}

// Source is the status of a channel's source.
type Source struct {
	Name       string             `json:"name"`
	State      string             `json:"state"`
	Error      string             `json:"error,omitempty"`
	Critical   bool               `json:"critical,omitempty"` // the error endangers the other system's disk
	Failures   uint64             `json:"failures"`           // since the source started on this owner
	Gauges     map[string]float64 `json:"gauges,omitempty"`
	Removed    bool               `json:"removed,omitempty"` // only its cleanup upstream remains
	Owner      string             `json:"owner"`
	Epoch      uint64             `json:"epoch"`
	Accepted   uint64             `json:"accepted"`
	Duplicates uint64             `json:"duplicates"`
	Poisoned   uint64             `json:"poisoned"`
	LastCommit time.Time          `json:"last_commit,omitzero"`
	// GapSince is set while the source has stopped at a gap, and waits for an operator.
	GapSince time.Time `json:"gap_since,omitzero"`
}

// GapDecision is the response to a skip or a retry of a source that has stopped at a gap.
type GapDecision struct {
	Channel string `json:"channel"`
	Source  string `json:"source"`
	Skip    bool   `json:"skip"`
}

// SourceList has the sources of a channel.
type SourceList struct {
	Sources []Source `json:"sources"`
}
