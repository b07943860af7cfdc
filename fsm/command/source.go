package command

import (
	"penstock/event"
	"penstock/fsm/internal/wire"
)

// MaxCheckpointBytes bounds the checkpoint of a source.
const MaxCheckpointBytes = 64 << 10

// SourceRequest commits the events that a source has read, together with its checkpoint and offsets. It is valid
// only in the source's current epoch. Its result is a RequestResult.
//
// The requests of a source form a chain: each names the ID of its predecessor. So a request takes effect at most
// once, and only on top of the checkpoint that its plugin continued from. A retry of the last request gets
// AlreadyClosed, and any other break of the chain gets VersionMismatch.
type SourceRequest struct {
	Source     uint64 // creation index
	Epoch      uint64
	After, ID  uint64 // ID is random
	Checkpoint []byte // empty keeps the committed one
	Offsets    []PartitionOffset
	Body       []byte // a request, which may be empty; it is the end of the encoded command
}

// PartitionOffset is the offset of one partition of a source.
type PartitionOffset struct {
	Partition string // at most event.MaxOffsetNameBytes
	event.SourceOffset
}

// SourceForget drops a removed source from the state. Its owner proposes it after the cleanup upstream.
type SourceForget struct {
	Source   uint64 // creation index
	Revision uint64 // the revision that was cleaned up
}

// Kind implements Command.
func (SourceRequest) Kind() Kind { return KindSourceRequest }
func (SourceForget) Kind() Kind  { return KindSourceForget }

// Append implements Command.
//
//	| source n | epoch n | after w | id w | checkpoint s | count n | offset ... | a request, up to the end |
//	offset: | partition s | position n | record n | closed b |
func (c SourceRequest) Append(dst []byte) []byte {
	dst = wire.AppendUint(wire.AppendUint(head(dst, KindSourceRequest), c.Source), c.Epoch)
	dst = wire.AppendBytes(wire.AppendWord(wire.AppendWord(dst, c.After), c.ID), c.Checkpoint)

	dst = wire.AppendUint(dst, uint64(len(c.Offsets)))
	for _, o := range c.Offsets {
		dst = wire.AppendUint(wire.AppendString(dst, o.Partition), o.Position)
		dst = wire.AppendBool(wire.AppendUint(dst, o.Record), o.Closed)
	}
	return append(dst, c.Body...)
}

func decodeSourceRequest(r *wire.Reader) Command {
	c := SourceRequest{Source: r.Uint(), Epoch: r.Uint(), After: r.Word(), ID: r.Word(), Checkpoint: r.Bytes()}
	if len(c.Checkpoint) > MaxCheckpointBytes {
		r.Fail("checkpoint of %d bytes", len(c.Checkpoint))
	}

	for range r.Count(4) {
		c.Offsets = append(c.Offsets, PartitionOffset{
			r.String(event.MaxOffsetNameBytes), event.SourceOffset{Position: r.Uint(), Record: r.Uint(), Closed: r.Bool()},
		})
	}
	c.Body = r.Rest()
	return c
}

// Append appends | source n | revision n |.
func (c SourceForget) Append(dst []byte) []byte {
	return wire.AppendUint(wire.AppendUint(head(dst, KindSourceForget), c.Source), c.Revision)
}

func decodeSourceForget(r *wire.Reader) Command {
	return SourceForget{Source: r.Uint(), Revision: r.Uint()}
}

// RequestBody takes the results of Split, and returns the encoded events of a command that adds new ones. It reports true for
// exactly the commands that the state machine numbers as requests.
func RequestBody(kind Kind, body []byte) ([]byte, bool) {
	switch kind {
	case KindSourceRequest:
		r := wire.NewReader(body)
		c := decodeSourceRequest(&r).(SourceRequest)
		return c.Body, r.Done() == nil
	case KindJobMove:
		r := wire.NewReader(body)
		c := decodeJobMove(&r).(JobMove)
		return c.Body, r.Done() == nil
	case KindRestoreRequest:
		r := wire.NewReader(body)
		c := decodeRestoreRequest(&r).(RestoreRequest)
		return c.Body, r.Done() == nil
	}
	return body, kind == KindRequest
}
