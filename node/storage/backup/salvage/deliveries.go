package salvage

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"time"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/fsm"
	"penstock/internal/expr"
	"penstock/internal/spec"
	"penstock/node/storage/logread"
)

// Fate says what a restore does with a pending delivery.
type Fate int

// The fates.
const (
	Restored Fate = iota
	// Attempted is an at-most-once delivery that has had its attempt. It is skipped.
	Attempted
	// Poison was about to become a dead letter. It is exported.
	Poison
	// unwanted events are for other emitters only.
	unwanted
)

// Delivery is an event that is pending at one emitter.
type Delivery struct {
	Emitter *fsm.EmitterInfo
	Fate    Fate

	seq   uint64
	item  logread.Item
	event event.Event
	// unfiltered means that the emitter's filter has to judge the copy, because it has failed for the original.
	unfiltered bool
}

// Pending visits the pending deliveries in the order of their events, and those of one event in the order of the emitters.
func (c *Channel) Pending(ctx context.Context, visit func(Delivery) error) error {
	filters := make([]selector, len(c.Emitters))
	visitEvent := func(n logread.Numbered) error {
		e, err := n.Event()
		if err != nil {
			return fmt.Errorf("decode event %d of the backup: %w", n.Seq, err)
		}

		for i := range c.Emitters {
			d := Delivery{Emitter: &c.Emitters[i], seq: n.Seq, item: n.Item, event: e}
			if d.Fate, err = c.fateOf(&d, &filters[i]); err != nil {
				return fmt.Errorf("emitter %s: %w", d.Emitter.Emitter, err)
			}
			if d.Fate == unwanted {
				continue
			}
			if err := visit(d); err != nil {
				return err
			}
		}
		return nil
	}

	var hint logread.Cursor
	runs := make([]fsm.Batch, len(c.Emitters))
	for next := uint64(1); ; {
		run, found := c.nextRun(runs, next)
		if !found {
			return nil
		}
		if err := c.events(ctx, run.First, run.Last, &hint, visitEvent); err != nil {
			return err
		}
		next = run.Last + 1
	}
}

// nextRun returns the first run of events from a sequence number on that is pending at some emitter. runs remembers the
// next run of each emitter, so that the gap before a distant one is searched only once.
func (c *Channel) nextRun(runs []fsm.Batch, from uint64) (first fsm.Batch, found bool) {
	for i := range c.Emitters {
		if runs[i].Last < from {
			var pending bool
			if runs[i], pending = c.machine.PendingRange(c.Emitters[i].EmitterRef, from, c.Seq); !pending {
				runs[i] = fsm.Batch{First: c.Seq + 1, Last: c.Seq + 1}
			}
		}

		run := fsm.Batch{First: max(runs[i].First, from), Last: runs[i].Last}
		if run.First <= c.Seq && (!found || run.First < first.First) {
			first, found = run, true
		}
	}
	return first, found
}

// fateOf decides as the emitter's owner would have. It also sets d.unfiltered.
func (c *Channel) fateOf(d *Delivery, s *selector) (Fate, error) {
	e := d.Emitter
	addressees := d.event.Addressees()
	if d.seq <= e.StartSeq || c.machine.Resolved(e.EmitterRef, d.seq) || addressees.Excludes(e.Emitter) {
		return unwanted, nil
	}

	alone := fsm.Batch{First: d.seq, Last: d.seq}
	_, failedVerdicts := c.machine.Excluded(e.EmitterRef, alone)
	failed := len(failedVerdicts) > 0
	orderKey := c.machine.OrderKeyFor(e, d.seq, d.item.Request.Envelope(d.item.I).OrderKey)
	holdsKey := e.Parking.Holds(alone, d.seq, orderKey)
	if failed && !holdsKey {
		return Poison, nil
	}

	// The filter must decide now, because a copy bypasses it.
	isFiltered := addressees == "" || d.event.AwaitsFilter(e.Emitter)
	if isFiltered && (d.seq > e.DecidedSeq || failed) {
		selection := c.machine.SelectionOf(e.EmitterRef, d.seq)
		if failed {
			selection = spec.Selection{Types: e.Spec.Types, Filter: e.Spec.Filter} // It may have been corrected.
		}
		if selection.Draining {
			return unwanted, nil
		}

		verdict, err := s.decide(selection, expr.NewInput(d.event).Lenient(c.machine.PredatesLevel2(d.item.Position().Index)))
		if err != nil || (verdict == expr.NoMatch && !d.invalid()) {
			return unwanted, err
		}
		d.unfiltered = verdict == expr.Failed
	}

	// An event that holds its key is restored, and parks again. But a draining emitter is restored without its filter.
	if d.invalid() || (d.unfiltered && (!holdsKey || e.Spec.Draining)) {
		return Poison, nil
	}

	if _, tried := c.machine.Retry(e.EmitterRef, d.seq); tried && e.Semantics == spec.AtMostOnce {
		return Attempted, nil
	}
	return Restored, nil
}

func (d Delivery) invalid() bool {
	return d.item.Request.Envelope(d.item.I).Flags&event.FlagPoison != 0
}

// selector keeps the latest compiled selection of an emitter.
type selector struct {
	selection spec.Selection
	compiled  *expr.Filter
}

func (s *selector) decide(selection spec.Selection, in *expr.Input) (expr.Verdict, error) {
	if s.compiled == nil || !s.selection.Equal(selection) {
		compiled, err := expr.Compile(selection)
		if err != nil {
			return expr.Failed, expr.Unsupported("filter", err)
		}
		*s = selector{selection: selection, compiled: compiled}
	}
	return s.compiled.Match(in).Verdict, nil
}

// Copies visits each event that has a delivery to restore, in order. One copy serves all of its emitters, so the restored
// backlog is no larger than the original.
func (c *Channel) Copies(ctx context.Context, visit func(apitype.RestoredEvent) error) error {
	var ofEvent []Delivery

	err := c.Pending(ctx, func(d Delivery) error {
		if d.Fate != Restored {
			return nil
		}

		if len(ofEvent) > 0 && ofEvent[0].seq != d.seq {
			if err := visit(c.encode(ofEvent)); err != nil {
				return err
			}
			ofEvent = ofEvent[:0]
		}
		ofEvent = append(ofEvent, d)
		return nil
	})
	if err != nil || len(ofEvent) == 0 {
		return err
	}
	return visit(c.encode(ofEvent))
}

// encode returns the deliveries of one event as the API takes them. The result has calendar times as well as stamps, because
// stamps mean nothing to a cluster with another calendar.
func (c *Channel) encode(deliveries []Delivery) apitype.RestoredEvent {
	var emitters, unfiltered []string
	for _, d := range deliveries {
		emitters = append(emitters, d.Emitter.Emitter)
		if d.unfiltered {
			unfiltered = append(unfiltered, d.Emitter.Emitter)
		}
	}

	d := deliveries[0]
	d.event.Extensions = slices.Clone(d.event.Extensions)
	d.event.SetOwn(event.ExtensionUnfiltered, event.AddressedTo(unfiltered...))

	accepted := d.item.Request.StampOf(d.item.I)
	delayFrom, sent := accepted, accepted

	// The event may be a copy itself, and then knows its original.
	if stamp, ok := ownNumber(&d.event, event.ExtensionRestored); ok {
		delayFrom = stamp
	}
	if millis, ok := ownNumber(&d.event, event.ExtensionSent); ok {
		sent = time.UnixMilli(millis).UnixNano()
	}
	messageID, ok := d.event.Extension(event.ExtensionMessageID)
	if !ok {
		messageID = c.machine.MessageID(d.item.Position())
	}

	cal := c.machine.Calendar()
	history := c.machine.HistoryID()
	return apitype.RestoredEvent{
		Emitters:  emitters,
		Event:     c.withDiscards(d).AppendRecord(nil),
		DelayFrom: cal.CurrentTime(delayFrom),
		MessageID: messageID,
		Sent:      cal.Time(sent),
		Stamps:    apitype.RestoredStamps{History: hex.EncodeToString(history[:]), DelayFrom: delayFrom, Sent: sent},
	}
}

// withDiscards returns the event with the names of the emitters that have discarded it. Its copy gets a new sequence number,
// so a replay at one of those would otherwise send it. It modifies the extensions of d's event.
func (c *Channel) withDiscards(d Delivery) *event.Event {
	e := d.event

	var names []string
	for i := range c.Emitters {
		em := &c.Emitters[i]
		if c.machine.Discarded(em.EmitterRef, d.seq, e.Source, e.ID) || e.DiscardedBeforeRestore(em.Emitter) {
			names = append(names, em.Emitter)
		}
	}

	if len(names) > 0 {
		e.SetOwn(event.ExtensionDiscarded, event.AddressedTo(names...))
	}
	return &e
}

func ownNumber(e *event.Event, extension string) (int64, bool) {
	text, ok := e.Extension(extension)
	n, _ := strconv.ParseInt(text, 10, 64) // Only nodes write it.
	return n, ok
}

// Letter is one line of the file with the dead letters.
type Letter struct {
	Emitter  string          `json:"emitter"`
	State    string          `json:"state"`
	Attempts uint32          `json:"attempts"`
	Status   uint16          `json:"status,omitempty"`
	Reason   string          `json:"reason"`
	Event    json.RawMessage `json:"event"`

	// Position is the same for all letters of one event, which may have failed at several emitters.
	Position event.Position `json:"-"`
}

// AsLetter returns the line for a delivery whose fate is Poison.
func (d Delivery) AsLetter() Letter {
	return Letter{
		Emitter:  d.Emitter.Emitter,
		State:    "poison",
		Reason:   "the event is invalid, or an expression of the emitter fails for it",
		Event:    d.event.AppendStructured(nil),
		Position: d.item.Position(),
	}
}

// DeadLetters visits the open dead letters.
func (c *Channel) DeadLetters(ctx context.Context, visit func(Letter) error) error {
	for d := range c.machine.Letters(fsm.LetterQuery{Channel: c.Name}) {
		if err := ctx.Err(); err != nil {
			return err
		}

		item, err := c.reader.At(c.Index, d.Position)
		if err != nil {
			return fmt.Errorf("read the dead letter at %s: %w", d.Position, err)
		}
		e, err := item.Request.Event(item.I)
		if err != nil {
			return fmt.Errorf("decode the dead letter at %s: %w", d.Position, err)
		}

		letter := Letter{
			Emitter:  d.Emitter,
			State:    d.State,
			Attempts: d.Attempts,
			Status:   d.Status,
			Reason:   d.Reason,
			Event:    e.AppendStructured(nil),
			Position: d.Position,
		}
		if err := visit(letter); err != nil {
			return err
		}
	}
	return nil
}
