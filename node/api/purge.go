package api

import (
	"context"
	"net/http"
	"slices"
	"strings"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/humanize"
	"penstock/internal/spec"
	"penstock/node/audit"
	"penstock/node/dispatch/pending"
)

const actionPurge = "emitter.purge"

// purgeEmitter takes one step of a purge. Without a selection, there is only one.
func (a emitterAPI) purgeEmitter(r *http.Request, in body[apitype.PurgeRequest]) (apitype.Purged, *problem) {
	ctx, cancel := a.changeContext(r)
	defer cancel()

	req, prob := in.decode()
	if req.DryRun {
		// A count changes nothing, so it can end when its caller gives up. The console relies on that while there is no leader.
		defer context.AfterFunc(r.Context(), cancel)()
	}

	step, prob := a.bulkStepOf(ctx, a.reader, r, req, prob, actionPurge)
	if prob != nil {
		return apitype.Purged{}, prob
	}
	e, action := step.emitter, step.action

	result := pending.PurgeResult{Next: step.Last + 1}
	var running runningAttempts
	var warnings []string
	switch {
	case step.Selection.NamesEvents():
		result, warnings, prob = a.purgeNamed(ctx, step)
	case req.PendingSelector != apitype.PendingSelector{}:
		result, prob = a.purgeSelected(ctx, action, e, step.Bulk, selectorText(req.PendingSelector))
	case req.DryRun:
		result.Discarded = a.pendingUpTo(e, step.Last)
	default:
		result.PurgeCounts, running, prob = a.purgeAll(ctx, action, e, step.Last)
		if result.Kept > 0 && e.Paused {
			// The owner may know that the last batch was never sent. If it can't be asked, the events are reported as kept.
			rest, _ := a.purgeSelected(ctx, action, e, step.Bulk, "the last batch")
			result.Discarded += rest.Discarded
			result.Kept -= min(result.Kept, rest.Discarded)
		}
	}
	if prob != nil {
		return apitype.Purged{}, prob.unsafeToRepeat(purgeAdvice)
	}

	if result.Kept > 0 && req.Key != "" {
		warnings = append(warnings, keptKeyWarning(&e))
	}
	if result.LeftParked > 0 {
		warnings = append(warnings, "the same batches have "+humanize.Count(result.LeftParked, "other event")+
			", still parked; see `penstock dlq "+e.Channel+"/"+e.Emitter+" --state parked`")
	}

	return apitype.Purged{
		Discarded: result.Discarded,
		Kept:      result.Kept,
		InFlight:  running.events,
		Next:      step.cursorAt(result.Next),
		Start:     step.cursorAt(0),
		Warnings:  slices.Concat(warnings, running.warnings(), a.leftByPurge(&step)),
	}, nil
}

// keptKeyWarning tells an operator who erases a person's data that some of it is still to be sent.
func keptKeyWarning(e *fsm.EmitterInfo) string {
	warning := "this key is not fully purged, and a resume sends the kept events, because a batch that may have been sent can only be discarded whole"
	if e.Order == spec.OrderNone {
		return warning
	}
	return warning + "; if it is being retried and its other events may go too, find its id with `penstock dlq list " +
		e.Channel + "/" + e.Emitter + " --state retrying --event-key KEY`, and pass that to `penstock dlq discard --id ID --reason TEXT`"
}

// pendingUpTo counts the pending events up to last. It subtracts the later ones, of which there are few.
func (a emitterAPI) pendingUpTo(e fsm.EmitterInfo, last uint64) uint64 {
	n := e.Pending
	for {
		later, ok := a.machine.PendingRange(e.EmitterRef, last+1, e.NextSeq-1)
		if !ok {
			return n
		}
		n -= min(n, later.Last-later.First+1)
		last = later.Last
	}
}

// runningAttempts says which discarded events may have arrived all the same.
type runningAttempts struct {
	events  uint64
	unknown bool // the owner didn't say
}

func (r runningAttempts) warnings() []string {
	switch {
	case r.unknown:
		return []string{"the emitter's owner did not report its running attempts, so some of the discarded events may have arrived"}
	case r.events > 0:
		return []string{humanize.Number(r.events) + " of the discarded events may have arrived, because their attempts were still running"}
	}
	return nil
}

// settle lets the running attempts end before a purge, for up to half of the request's remaining time.
func (a emitterAPI) settle(ctx context.Context, e fsm.EmitterInfo, last uint64) runningAttempts {
	// A queue's workers can't be waited for, so the purge ends their leases.
	if e.Spec.Queue != nil || e.Owner == "" {
		return runningAttempts{}
	}

	ctx, cancel := withHalfTheTime(ctx)
	defer cancel()
	events, err := a.pending.Settle(ctx, &e, last)
	return runningAttempts{events: events, unknown: err != nil}
}

// purgeAll discards the pending events up to last. It works without an owner too. e must come from a linearizable read.
func (a emitterAPI) purgeAll(ctx context.Context, action audit.Action, e fsm.EmitterInfo, last uint64) (counts command.PurgeCounts, running runningAttempts, prob *problem) {
	if e.Pending == 0 {
		return counts, running, nil
	}

	err := a.auditor.Do(ctx, action, func([16]byte) (string, string) {
		running = a.settle(ctx, e, last)

		var result command.PlainResult
		result, prob = a.commitPlain(ctx, command.Purge{EmitterRef: e.EmitterRef, Last: last})
		if prob == nil && result.Status != command.OK {
			prob = noSuchEmitter("the emitter was removed during the request")
		}
		counts = command.PurgeCountsOf(result)
		running.events = min(running.events, counts.Discarded)
		detail := strings.Join(append([]string{purgeDetail(counts)}, running.warnings()...), "; ")

		// For a paused emitter, a second step deals with the kept events, and has a record of its own.
		if counts.Kept > 0 && !e.Paused {
			return fsm.AuditFailure, detail
		}
		return outcomeOf(prob, detail)
	})
	if err != nil {
		return counts, running, a.actionProblem(err)
	}
	return counts, running, prob
}

// purgeNamed takes a step of a purge by key, id or position. It begins with a dry run, because the audit record names the events
// and is written before they go.
func (a emitterAPI) purgeNamed(ctx context.Context, step bulkStep) (result pending.PurgeResult, warnings []string, prob *problem) {
	e, selection := step.emitter, selectorText(step.selector)
	if !e.Paused && !step.DryRun {
		return result, nil, a.rejectUnpaused(ctx, step.action, e)
	}

	count := step.Bulk
	count.DryRun = true
	if result, prob = a.purgeSelected(ctx, step.action, e, count, selection); prob != nil {
		return result, nil, prob
	}

	var seqs []uint64
	for _, named := range result.Named {
		seqs = append(seqs, named.Seq)
		step.action.Targets = append(step.action.Targets, audit.EventTarget(named.ID))
	}
	if step.Selection.Key == "" {
		warnings = waitingWarnings(&e, a.pending.WaitingAfter(ctx, &e, seqs))
	}
	if step.DryRun {
		return result, warnings, nil
	}

	// Discard no more than the record names. The next step takes the rest.
	step.Last = min(step.Last, result.Next-1)
	result, prob = a.purgeSelected(ctx, step.action, e, step.Bulk, selection)
	return result, warnings, prob
}

// waitingWarnings says what becomes of the events that wait behind discarded ones, which an operator may have meant too.
func waitingWarnings(e *fsm.EmitterInfo, w pending.Waiting) []string {
	if w == (pending.Waiting{}) {
		return nil
	}

	events := humanize.Count(w.Events, "later event")
	switch {
	case w.Incomplete && w.Events == 0:
		events = "any later events"
	case w.Incomplete:
		events = "at least " + events
	}
	if e.Order == spec.OrderKey {
		events += " with the same key"
	}

	purge := "`penstock emitter purge " + e.Channel + "/" + e.Emitter + " --event-key KEY --reason REASON`"
	if e.Paused {
		return []string{events + " will still be sent after the pause; to discard all events of a key, run " + purge}
	}
	return []string{events + " will be sent at once; to discard all events of a key, first pause the emitter, and then run " + purge}
}

func (a emitterAPI) rejectUnpaused(ctx context.Context, action audit.Action, e fsm.EmitterInfo) *problem {
	return a.reject(ctx, action, newProblem(http.StatusConflict, apitype.KindConflict, "not purged",
		"a purge with a selection needs a paused emitter; run penstock emitter pause "+e.Channel+"/"+e.Emitter).notCommitted())
}

// purgeSelected has the owner take one step. selection describes the step's selection for the audit trail.
func (a emitterAPI) purgeSelected(ctx context.Context, action audit.Action, e fsm.EmitterInfo, step pending.Bulk, selection string) (pending.PurgeResult, *problem) {
	if step.DryRun {
		result, err := a.pending.PurgeSelected(ctx, &e, step)
		return result, stepProblem(err)
	}
	if !e.Paused {
		return pending.PurgeResult{}, a.rejectUnpaused(ctx, action, e)
	}

	var result pending.PurgeResult
	var stepErr error
	err := a.auditor.Do(ctx, action, func([16]byte) (string, string) {
		if result, stepErr = a.pending.PurgeSelected(ctx, &e, step); stepErr != nil {
			return auditResultOf(stepErr), stepErr.Error() + " (" + selection + ")"
		}

		detail := purgeDetail(result.PurgeCounts) + " (" + selection + ")"
		if result.Kept > 0 {
			return fsm.AuditFailure, detail
		}
		return fsm.AuditSuccess, detail
	})
	if err != nil {
		return result, a.actionProblem(err)
	}
	return result, stepProblem(stepErr)
}

func purgeDetail(counts command.PurgeCounts) string {
	detail := "discarded " + humanize.Count(counts.Discarded, "event")
	if counts.Kept > 0 {
		detail += ", and kept " + humanize.Number(counts.Kept)
	}
	return detail
}

// leftByPurge warns of the emitter's dead letters and jobs, which may still reach its destination after a purge.
func (a emitterAPI) leftByPurge(step *bulkStep) (warnings []string) {
	e, purged := step.emitter, step.selector
	selection := e.Channel + "/" + e.Emitter
	if purged.Type != "" {
		selection += " --type " + humanize.Shell(purged.Type)
	}

	// No discard matches a time limit, because a purge selects by the time of arrival, and a discard by the time of failure. Nor
	// does a purge of everything show what was mistaken, because the good events are often replayed afterwards.
	var remedy string
	switch {
	case purged.Since != "" || purged.Until != "":
		remedy = "discard only those that you meant to purge, because the list ignores the time limit"
	case purged.Type == "":
		remedy = "discard only those that must never arrive, because you can't count on a replay to bring the others back"
	default:
		remedy = "drop them with `penstock dlq discard " + selection + " --reason REASON`"
	}

	letters, _, _ := a.machine.FailedDeliveryPage(fsm.LetterQuery{Channel: e.Channel, Emitter: e.Emitter, Limit: 1})
	if len(letters) > 0 && !step.Selection.NamesEvents() {
		warnings = append(warnings, "a purge leaves the emitter's dead letters alone, and they may still be replayed; list them with `penstock dlq list "+selection+
			"`, and "+remedy)
	}

	for _, j := range a.machine.Jobs() {
		if !j.State.Final() && (j.EmitterRef == e.EmitterRef || j.TargetRef() == e.EmitterRef || a.movesInto(&j, e)) {
			warnings = append(warnings, "a purge leaves the emitter's job alone; stop it with `penstock job cancel "+j.Name()+"`")
		}
	}
	return warnings
}

// movesInto reports whether a job moves events to the emitter's queue, either by name or back from its redrive target.
func (a emitterAPI) movesInto(j *fsm.Job, e fsm.EmitterInfo) bool {
	if !j.Move || e.Spec.Queue == nil {
		return false
	}
	if j.Destination != "" {
		return j.Destination == e.Spec.Queue.Name
	}

	redriveTarget, _ := a.machine.Queue(e.Spec.Queue.Redrive)
	return redriveTarget.EmitterRef == j.EmitterRef
}
