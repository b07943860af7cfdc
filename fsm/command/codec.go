package command

import (
	"penstock/event"
	"penstock/fsm/internal/wire"
	"penstock/internal/delivery"
)

// Every command begins with two bytes:
//
//	+------+---------+----------------------+
//	| kind | version | body, by the kind    |     version is 1 for every kind
//	+------+---------+----------------------+
//
// The bodies, with  n = varint, s = varint length + bytes, w = 8 bytes little-endian, z = zigzag varint, b = 0 or 1:
//
//	cluster-init    | id [16] | key [32] | name s |
//	request         | the events, docs/internals/format/request.md, up to the end |
//	channel-put     | if_version n | discard b | spec s |
//	channel-delete  | name s | discard b | if_index n | if_version n |
//	tick            | |
//	assign          | count n | { channel n | emitter n | node s | if_epoch n } ... |
//	outcomes        | channel n | emitter n | epoch n | node s | count n | outcome ... |        see outcome.go
//	carry           | channel n | first n | old n | spans | request s |     see carry.go
//	audit-intent    | id [16] | actor s | action s | reason s | request id s | count n | { target s } ... |
//	audit-outcome   | id [16] | result s | detail s |
//	feature         | level n |
//	emitter-pause   | channel n | emitter n | paused b |
//	replay-claim    | channel n | emitter n | epoch n | node s | id [16] | scheduled b | force b | seqs |
//	replay-release  | channel n | emitter n | epoch n | node s | id [16] | seqs |
//	job-*           see job.go
//	source-request, source-forget: see source.go
//	verdicts        | see verdicts.go |
//	yield           | index n |
//	handover        | as assign |
//	dedup-bound     | bytes n |
//	discard         | channel n | emitter n | intent [16] | seqs |        seqs: | count n | { seq - the one before n } ... |

func head(dst []byte, k Kind) []byte { return append(dst, byte(k), version) }

// Append implements Command.
func (c ClusterInit) Append(dst []byte) []byte {
	dst = append(head(dst, KindClusterInit), c.ClusterID[:]...)
	dst = append(dst, c.Key[:]...)
	return wire.AppendString(dst, c.Name)
}

func decodeClusterInit(r *wire.Reader) Command {
	var c ClusterInit
	copy(c.ClusterID[:], r.Raw(len(c.ClusterID)))
	copy(c.Key[:], r.Raw(len(c.Key)))
	c.Name = r.String(maxName)
	return c
}

// Append implements Command.
func (c Request) Append(dst []byte) []byte { return append(head(dst, KindRequest), c.Body...) }

func decodeRequest(r *wire.Reader) Command { return Request{Body: r.Rest()} }

// Append implements Command.
func (c ChannelPut) Append(dst []byte) []byte { return c.appendBody(head(dst, KindChannelPut)) }

func (c ChannelPut) appendBody(dst []byte) []byte {
	dst = wire.AppendUint(dst, c.IfVersion)
	dst = wire.AppendBool(dst, c.Discard)
	return wire.AppendBytes(dst, c.Spec)
}

func decodeChannelPut(r *wire.Reader) Command {
	return ChannelPut{IfVersion: r.Uint(), Discard: r.Bool(), Spec: r.Bytes()}
}

// Append implements Command.
func (c CheckedPut) Append(dst []byte) []byte { return c.Put.appendBody(head(dst, KindCheckedPut)) }

func decodeCheckedPut(r *wire.Reader) Command {
	return CheckedPut{Put: decodeChannelPut(r).(ChannelPut)}
}

// Append implements Command.
func (c ChannelDelete) Append(dst []byte) []byte {
	dst = wire.AppendBool(wire.AppendString(head(dst, KindChannelDelete), c.Name), c.Discard)
	return wire.AppendUint(wire.AppendUint(dst, c.IfIndex), c.IfVersion)
}

func decodeChannelDelete(r *wire.Reader) Command {
	return ChannelDelete{Name: r.String(maxName), Discard: r.Bool(), IfIndex: r.Uint(), IfVersion: r.Uint()}
}

// Append implements Command.
func (Tick) Append(dst []byte) []byte { return head(dst, KindTick) }

func decodeTick(*wire.Reader) Command { return Tick{} }

// Append implements Command.
func (c Assign) Append(dst []byte) []byte { return appendAssignments(head(dst, KindAssign), c.Items) }

func decodeAssign(r *wire.Reader) Command { return Assign{Items: readAssignments(r)} }

// Append implements Command.
func (c Handover) Append(dst []byte) []byte {
	return appendAssignments(head(dst, KindHandover), c.Items)
}

func decodeHandover(r *wire.Reader) Command { return Handover{Items: readAssignments(r)} }

func appendAssignments(dst []byte, items []Assignment) []byte {
	dst = wire.AppendUint(dst, uint64(len(items)))
	for _, a := range items {
		dst = wire.AppendUint(dst, a.ChannelIndex)
		dst = wire.AppendUint(dst, a.EmitterIndex)
		dst = wire.AppendString(dst, a.Node)
		dst = wire.AppendUint(dst, a.IfEpoch)
	}
	return dst
}

func readAssignments(r *wire.Reader) (items []Assignment) {
	for range r.Count(4) {
		items = append(items, Assignment{
			EmitterRef: readEmitterRef(r),
			Node:       r.String(maxName),
			IfEpoch:    r.Uint(),
		})
	}
	return items
}

// Append implements Command.
func (c AuditIntent) Append(dst []byte) []byte {
	dst = append(head(dst, KindAuditIntent), c.ID[:]...)
	for _, s := range [...]string{c.Actor, c.Action, c.Reason, c.RequestID} {
		dst = wire.AppendString(dst, cutText(s, maxText))
	}

	dst = wire.AppendUint(dst, uint64(len(c.Targets)))
	for _, t := range c.Targets {
		dst = wire.AppendString(dst, cutText(t, maxText))
	}
	return dst
}

func decodeAuditIntent(r *wire.Reader) Command {
	var c AuditIntent
	copy(c.ID[:], r.Raw(len(c.ID)))
	c.Actor = r.String(maxText)
	c.Action = r.String(maxText)
	c.Reason = r.String(maxText)
	c.RequestID = r.String(maxText)
	for range r.Count(1) {
		c.Targets = append(c.Targets, r.String(maxText))
	}
	return c
}

// Append implements Command.
func (c AuditOutcome) Append(dst []byte) []byte {
	dst = append(head(dst, KindAuditOutcome), c.ID[:]...)
	return wire.AppendString(wire.AppendString(dst, c.Result), cutText(c.Detail, maxText))
}

func decodeAuditOutcome(r *wire.Reader) Command {
	var c AuditOutcome
	copy(c.ID[:], r.Raw(len(c.ID)))
	c.Result = r.String(maxText)
	c.Detail = r.String(maxText)
	return c
}

// Append implements Command.
func (c Feature) Append(dst []byte) []byte { return wire.AppendUint(head(dst, KindFeature), c.Level) }

func decodeFeature(r *wire.Reader) Command { return Feature{Level: r.Uint()} }

// Append implements Command.
func (c EmitterPause) Append(dst []byte) []byte {
	dst = wire.AppendUint(head(dst, KindEmitterPause), c.ChannelIndex)
	return wire.AppendBool(wire.AppendUint(dst, c.EmitterIndex), c.Paused)
}

func decodeEmitterPause(r *wire.Reader) Command {
	return EmitterPause{EmitterRef: readEmitterRef(r), Paused: r.Bool()}
}

// Append implements Command.
func (c DedupBound) Append(dst []byte) []byte {
	return wire.AppendUint(head(dst, KindDedupBound), c.Bytes)
}

func decodeDedupBound(r *wire.Reader) Command { return DedupBound{Bytes: r.Uint()} }

func appendPosition(dst []byte, p event.Position) []byte {
	return wire.AppendUint(wire.AppendUint(dst, p.Index), uint64(p.Ordinal))
}

func readPosition(r *wire.Reader) event.Position {
	return event.Position{Index: r.Uint(), Ordinal: r.Uint32()}
}

func readEmitterRef(r *wire.Reader) delivery.EmitterRef {
	return delivery.EmitterRef{ChannelIndex: r.Uint(), EmitterIndex: r.Uint()}
}
