package deadletter

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"penstock/cluster/peer"
	"penstock/dlq"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/loop"
)

// Only the node that made an attempt has its response. So after an emitter has moved, its former owner keeps each record until
// the present owner has merged it into its own volume. Pushing needs no list of former owners, and so it also covers several
// moves in a row, and a node that returns after a crash.
//
// Erasure doesn't wait for this: the VolumeKeeper removes the record of a resolved delivery wherever it is (P14).

// handOverMethod gives records to the owner of their emitters. A node of 0.3.0 rejects it, so the records wait for its upgrade.
const handOverMethod peer.Method[handOverRequest, handOverResponse] = "dlq.hand-over"

type handOverRequest struct {
	Lines []byte `json:"lines"`
}

// handOverResponse confirms all records of the request, apart from those of the refused emitters.
type handOverResponse struct {
	Refused []refusal `json:"refused,omitempty"`
}

type refusal struct {
	Ref    delivery.EmitterRef `json:"ref"`
	Reason string              `json:"reason"`
}

const (
	handOverInterval = time.Second
	maxHandOverPause = 20 * time.Second
)

// HandOver moves the records of other nodes' emitters from this node's volume to theirs. All fields are required. It is not
// safe for concurrent use.
type HandOver struct {
	NodeID  string
	Machine *fsm.Machine
	Volume  *dlq.Volume
	Peers   peer.Caller
	Logger  *slog.Logger
	// CaughtUp reports whether this node has caught up since its start.
	CaughtUp func() bool

	tried    map[delivery.EmitterRef]recipient // in the last round
	rounds   int                               // in a row with the same recipients, since they last took a record
	retryAt  time.Time
	failures loop.Failures
}

// recipient is the owner of an emitter in one epoch.
type recipient struct {
	node  string
	epoch uint64
}

// Run hands records over until ctx ends.
func (h *HandOver) Run(ctx context.Context) {
	h.failures = loop.Failures{Log: h.Logger, Action: "hand dead-letter records over to their owner"}
	for range loop.Ticks(ctx, handOverInterval) {
		if h.CaughtUp() {
			h.round(ctx)
		}
	}
}

// round offers each owner its records, unless the same owners have left some just before.
func (h *HandOver) round(ctx context.Context) {
	recipients := map[delivery.EmitterRef]recipient{}
	for _, ref := range h.Volume.Emitters() {
		if to := h.recipientOf(ref); to.node != "" && to.node != h.NodeID {
			recipients[ref] = to
		}
	}

	if !maps.Equal(recipients, h.tried) {
		h.tried, h.rounds, h.retryAt = recipients, 0, time.Time{}
	}
	if len(recipients) == 0 || time.Now().Before(h.retryAt) {
		return
	}

	c := &courier{HandOver: h, recipients: maps.Clone(recipients), parcels: map[string]*parcel{}}
	n, err := h.Volume.HandOver(ctx, c)
	h.failures.Note(ctx, errors.Join(err, c.err))
	if n > 0 {
		h.Logger.Info("dead-letter records handed over to their owners", "records", n)
		h.rounds = 0
	}

	h.rounds++
	h.retryAt = time.Now().Add(loop.Backoff(handOverInterval, maxHandOverPause, h.rounds))
}

func (h *HandOver) recipientOf(ref delivery.EmitterRef) recipient {
	e, _ := h.Machine.Emitter(ref)
	return recipient{e.Owner, e.Epoch}
}

// courier is the dlq.Courier of one round. It gives up on an emitter at its first failure, so that it holds up no other.
type courier struct {
	*HandOver
	recipients map[delivery.EmitterRef]recipient
	parcels    map[string]*parcel // by node
	confirmed  map[delivery.EmitterRef][]string
	err        error // the last failure
}

// parcel is the next request to one node.
type parcel struct {
	lines []byte
	ids   map[delivery.EmitterRef][]string
}

// Wants implements dlq.Courier.
func (c *courier) Wants(ref delivery.EmitterRef) bool {
	_, ok := c.recipients[ref]
	return ok
}

// Unmoved implements dlq.Courier.
func (c *courier) Unmoved(ref delivery.EmitterRef) bool { return c.recipientOf(ref) == c.tried[ref] }

// Add implements dlq.Courier.
func (c *courier) Add(ctx context.Context, line dlq.Line) {
	if !c.isNeeded(line) {
		return
	}

	node := c.recipients[line.EmitterRef].node
	if p := c.parcels[node]; p != nil && len(p.lines)+len(line.Bytes) > dlq.ParcelBytes {
		c.send(ctx, node)
	}
	if !c.Wants(line.EmitterRef) {
		return
	}

	p := c.parcels[node]
	if p == nil {
		p = &parcel{ids: map[delivery.EmitterRef][]string{}}
		c.parcels[node] = p
	}
	p.lines = append(p.lines, line.Bytes...)
	p.ids[line.EmitterRef] = append(p.ids[line.EmitterRef], line.ID)
}

// isNeeded reports whether the line describes an unfinished delivery. Parsing is slow, so it first looks for an open dead letter.
func (c *courier) isNeeded(line dlq.Line) bool {
	if c.Machine.FindLetter(line.ID).Open {
		return true
	}
	r, err := dlq.ParseLine(line.Bytes)
	return err == nil && needed(c.Machine, &r)
}

// Flush implements dlq.Courier.
func (c *courier) Flush(ctx context.Context) map[delivery.EmitterRef][]string {
	for _, node := range slices.Sorted(maps.Keys(c.parcels)) {
		c.send(ctx, node)
	}

	confirmed := c.confirmed
	c.confirmed = nil
	return confirmed
}

func (c *courier) send(ctx context.Context, node string) {
	p := c.parcels[node]
	delete(c.parcels, node)

	ctx, cancel := context.WithTimeout(ctx, recordsTimeout)
	defer cancel()
	response, err := handOverMethod.Call(ctx, c.Peers, node, handOverRequest{Lines: p.lines})
	if err != nil {
		c.err = err
		maps.DeleteFunc(c.recipients, func(_ delivery.EmitterRef, to recipient) bool { return to.node == node })
		return
	}

	for _, refused := range response.Refused {
		c.err = fmt.Errorf("node %s has refused them: %s", node, refused.Reason)
		delete(c.recipients, refused.Ref)
		delete(p.ids, refused.Ref)
	}

	if c.confirmed == nil {
		c.confirmed = map[delivery.EmitterRef][]string{}
	}
	for ref, ids := range p.ids {
		c.confirmed[ref] = append(c.confirmed[ref], ids...)
	}
}

// takeOver merges a former owner's records into this node's volume.
func (s *Service) takeOver(ctx context.Context, q handOverRequest) (response handOverResponse, err error) {
	// A record that this node's state doesn't know yet would count as obsolete, and the sender would remove the only copy.
	if _, err := s.deps.Cluster.ReadIndex(ctx); err != nil {
		return response, fmt.Errorf("catch up with the log: %w", err)
	}

	var emitters []delivery.EmitterRef
	byEmitter := map[delivery.EmitterRef][]dlq.Record{}
	for line := range bytes.Lines(q.Lines) {
		r, err := dlq.ParseLine(line)
		if err != nil {
			return response, fmt.Errorf("take over dead letters: %w", err)
		}
		forgetIfShrunk(s.deps.Machine, &r)

		if byEmitter[r.EmitterRef] == nil {
			emitters = append(emitters, r.EmitterRef)
		}
		byEmitter[r.EmitterRef] = append(byEmitter[r.EmitterRef], r)
	}

	for _, ref := range emitters {
		if err := s.takeOverEmitter(ctx, ref, byEmitter[ref]); err != nil {
			response.Refused = append(response.Refused, refusal{Ref: ref, Reason: err.Error()})
		}
	}
	return response, nil
}

// takeOverEmitter merges the records of one emitter, and fails unless this node has owned it throughout. Otherwise its own
// hand-over could have sent the earlier versions of these records, and would then remove the merged ones.
func (s *Service) takeOverEmitter(ctx context.Context, ref delivery.EmitterRef, records []dlq.Record) error {
	m := s.deps.Machine
	before, _ := m.Emitter(ref)
	if before.Owner != s.deps.NodeID {
		return errMovedAgain
	}

	if err := s.deps.Volume.TakeOver(ctx, records, func(r *dlq.Record) bool { return needed(m, r) }); err != nil {
		return err
	}

	if after, _ := m.Emitter(ref); after.Epoch != before.Epoch {
		return errMovedAgain
	}
	return nil
}

var errMovedAgain = errors.New("the emitter has moved again")
