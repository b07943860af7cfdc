package pending

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"penstock/emit"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/node/ingest/intake"
)

// purgeChoice is the result of examining some whole batches.
type purgeChoice struct {
	seqs  []uint64 // to discard
	named []NamedEvent
	heads []command.Head

	leftOut []uint64 // those of seqs that leave a batch which was never sent

	kept, leftParked uint64
	next             uint64 // the first sequence number that was not examined
}

// examinedBatch is what a purge has seen of one batch's unfinished events.
type examinedBatch struct {
	fsm.Batch
	selected     []selectedEvent
	others       uint64       // the events that the emitter would still send
	firstOther   command.Head // the first of those
	lanes        []uint64     // of the selected events and the others
	lastAccepted int64
}

type selectedEvent struct {
	NamedEvent
	// inBatch is false for an invalid event and a dead letter, which the next attempt at the batch wouldn't have anyway.
	inBatch bool
}

// choose examines batches, beginning with the one that contains first, until it has enough for one command or its time is up.
func (p *purgeStep) choose(ctx context.Context, first uint64) (purgeChoice, error) {
	chosen := purgeChoice{next: p.Last + 1}

	nextRun := p.deps.Machine.PendingRange
	if p.Selection.NamesEvents() {
		nextRun = p.deps.Machine.UnfinishedRange
	}

	// Read the batches at both ends in full, because their other events decide too.
	var batch examinedBatch
	_, err := p.visitRuns(ctx, p.emitter, nextRun, p.batchAt(first).First, p.batchAt(p.Last).Last, func(d *emit.Delivery, invalid bool) bool {
		if d.Seq > batch.Last {
			enough := len(chosen.seqs)+len(batch.selected) >= cancelChunk || !time.Now().Before(p.stopAt)
			if enough && batch.Last != 0 {
				chosen.next = d.Seq
				return false
			}
			p.decide(&batch, &chosen)
			batch = examinedBatch{Batch: p.batchAt(d.Seq), selected: batch.selected[:0], lanes: batch.lanes[:0]}
		}

		p.examine(&batch, d, invalid, first)
		return true
	})
	p.decide(&batch, &chosen)
	return chosen, cmp.Or(err, ctx.Err())
}

// examine adds an event to its batch. It selects none below first.
func (p *purgeStep) examine(batch *examinedBatch, d *emit.Delivery, invalid bool, first uint64) {
	isLetter := p.Selection.NamesEvents() && p.deps.Machine.Resolved(p.Ref, d.Seq)
	inBatch := !invalid && !isLetter
	if inBatch {
		batch.lastAccepted = d.Accepted
		if lane, ok := laneOf(p.emitter.Order, d); ok {
			batch.lanes = append(batch.lanes, lane)
		}
	}

	if first <= d.Seq && d.Seq <= p.Last && p.selects(d, invalid) {
		selected := selectedEvent{NamedEvent{Seq: d.Seq}, inBatch}
		if p.Selection.NamesEvents() {
			selected.ID = strings.Clone(d.Event.ID) // The id shares the memory of its whole request.
		}
		batch.selected = append(batch.selected, selected)
		return
	}

	if inBatch {
		batch.others++
		batch.firstOther = cmp.Or(batch.firstOther, command.Head{Seq: d.Seq, Position: d.Position})
	}
}

// selects takes an invalid event only by its key or id, because its type may be a mere default.
func (p *purgeStep) selects(d *emit.Delivery, invalid bool) bool {
	selection := p.Selection
	if !invalid {
		return selection.selects(d)
	}

	if selection.Key != "" && selection.Key == intake.KeyOfInvalid(&p.channel, d.Event) {
		selection.Key = ""
	}
	return p.Selection.NamesEvents() && selection.selects(d)
}

// decide adds the batch's selected events to the choice, or counts them as kept.
func (p *purgeStep) decide(batch *examinedBatch, chosen *purgeChoice) {
	if batch.Last == 0 {
		return
	}

	var stuck fsm.FailedDelivery
	if len(batch.lanes) > 0 {
		stuck, _ = p.deps.Machine.StuckAt(p.Ref, batch.First)
	}
	waits := p.held.pass(batch.First, batch.lanes, stuck.State != "")

	// The state of feature level 1 would go on naming a parked batch after its discarded event.
	parked := stuck.State == fsm.StateParked && p.deps.Machine.PurgesEvents()
	shrinks := batch.others > 0 && slices.ContainsFunc(batch.selected, func(e selectedEvent) bool { return e.inBatch })
	staysWhole := shrinks && !parked && p.mayHaveBeenSent(batch, waits)

	// Waiting is not proof enough for a new id, because the stuck batch may have arrived without its outcome being committed.
	unsent := shrinks && !p.mayHaveBeenSent(batch, false)

	for _, e := range batch.selected {
		if e.inBatch && staysWhole {
			chosen.kept++
			continue
		}

		chosen.seqs = append(chosen.seqs, e.Seq)
		if e.inBatch && unsent {
			chosen.leftOut = append(chosen.leftOut, e.Seq)
		}
		if p.Selection.NamesEvents() && len(chosen.named) < maxNamed {
			chosen.named = append(chosen.named, e.NamedEvent)
		}
	}

	if shrinks && parked {
		chosen.heads = append(chosen.heads, batch.firstOther)
		chosen.leftParked += batch.others
	}
}

// batchAt returns the closed batch that contains seq. An event of the open batch stands alone, and so does the dead letter of
// a finished one.
func (p *purgeStep) batchAt(seq uint64) fsm.Batch {
	if batch, closed := p.deps.Machine.BatchOf(p.Ref, seq); closed {
		return batch
	}
	return fsm.Batch{First: seq, Last: seq}
}

// mayHaveBeenSent reports whether the destination may know the batch. waits says that it is behind a stuck one.
func (p *purgeStep) mayHaveBeenSent(batch *examinedBatch, waits bool) bool {
	if _, tried := p.deps.Machine.Retry(p.Ref, batch.First); tried {
		return true
	}

	// Every owner applies the pause before such a batch exists, and begins no attempt at it after that.
	closedDuringPause := p.emitter.PausedAt != 0 && batch.lastAccepted > p.emitter.PausedAt
	return batch.First <= p.sentUpTo && !closedDuringPause && !waits
}
