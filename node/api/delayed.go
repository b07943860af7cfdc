package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"penstock/client/apitype"
	"penstock/emit"
	"penstock/event"
	"penstock/fsm"
	"penstock/internal/humanize"
	"penstock/internal/spec"
	"penstock/node/audit"
	"penstock/node/diagnose"
	"penstock/node/dispatch/pending"
	"penstock/node/storage/logread"
)

// The audited actions of operators on delayed events.
const (
	actionSendDelayed   = "delayed.send"
	actionCancelDelayed = "delayed.cancel"
)

// delayedAPI lets operators list, send and cancel the events that are not due. cancel.go has the route for producers.
type delayedAPI struct {
	*backend
	pending *pending.Service
	reader  *logread.Reader
}

// list returns one page of a channel's delayed events, in the order in which they are due.
func (a delayedAPI) list(r *http.Request) (apitype.DelayedPage, *problem) {
	ctx, cancel := a.requestContext(r)
	defer cancel()

	query := r.URL.Query()
	selector := apitype.PendingSelector{Type: query.Get("type"), Since: query.Get("since"), Until: query.Get("until")}
	selection, badSelector := a.selectionOf(selector)
	q, badCursor := listQueryOf(query.Get("after"))
	limit, badLimit := numberOf(r, "limit", pending.MaxPage, 1, pending.MaxPage)
	if prob := cmp.Or(badSelector, badCursor, badLimit); prob != nil {
		return apitype.DelayedPage{}, prob
	}

	ch, prob := a.latestChannel(ctx, r.PathValue("channel"))
	if prob != nil {
		return apitype.DelayedPage{}, prob
	}
	emitters := a.emittersOf(ch)
	if name := query.Get("emitter"); name != "" {
		e, prob := a.localEmitter(ch.Name, name)
		if prob != nil {
			return apitype.DelayedPage{}, prob
		}
		emitters = []fsm.EmitterInfo{e}
	}

	var warnings []string
	if query.Get("after") == "" {
		for _, name := range a.pending.AwaitReads(ctx, emitters) {
			warnings = append(warnings, fmt.Sprintf("the list may be incomplete, because %s/%s hasn't read all of its backlog yet; "+
				"look up a later event with penstock explain", ch.Name, name))
		}
	}

	q.Selection, q.Limit = selection, limit
	q.Scope = fmt.Sprintf("%d %q %#v", ch.Index, query.Get("emitter"), selector)
	page, err := a.pending.List(ctx, emitters, q)
	if err != nil {
		return apitype.DelayedPage{}, a.listProblem(err)
	}

	out := a.delayedPageOf(ch, page)
	out.Warnings = warnings
	return out, nil
}

func (a delayedAPI) listProblem(err error) *problem {
	switch {
	case errors.Is(err, pending.ErrPaused) && a.machine.Held():
		return newProblem(http.StatusConflict, apitype.KindConflict, "not listed",
			fsm.HeldText+"; meanwhile you can cancel delayed events, or look up one with penstock explain")
	case errors.Is(err, pending.ErrPaused):
		return newProblem(http.StatusConflict, apitype.KindConflict, "emitter is paused",
			err.Error()+"; resume it, name another emitter, or look up one event with penstock explain")
	case errors.Is(err, pending.ErrTooManyLists):
		return newProblem(http.StatusServiceUnavailable, apitype.KindNotReady, "too many lists", err.Error())
	}
	return ownerProblem(err.Error())
}

// emittersOf returns the emitters of a channel from this node's state.
func (a *backend) emittersOf(ch fsm.ChannelInfo) []fsm.EmitterInfo {
	var all []fsm.EmitterInfo
	for _, declared := range ch.Spec.Emitters {
		if e, ok := a.machine.EmitterNamed(ch.Index, declared.Name); ok {
			all = append(all, e)
		}
	}
	return all
}

// selectionOf checks a selector by the rules for dead letters.
func (a *backend) selectionOf(in apitype.PendingSelector) (pending.Selection, *problem) {
	if len(in.Key) > event.MaxAttributeBytes || len(in.EventID) > event.MaxAttributeBytes {
		return pending.Selection{}, badRequest(fmt.Sprintf("key and event_id: want at most %d bytes each", event.MaxAttributeBytes)).notCommitted()
	}

	s, prob := a.parseSelector(apitype.Selector{Type: in.Type, Since: in.Since, Until: in.Until})
	return pending.Selection{
		Type:     s.Job.Type,
		Since:    s.Job.Since,
		Until:    s.Job.Until,
		Key:      in.Key,
		EventID:  in.EventID,
		Position: event.Position(in.Position),
	}, prob
}

// listCursorFormat has a place, followed by the size of the next window and the id of the list. A node of 0.3.0 writes and reads
// only the place.
const (
	listCursorFormat = "%d.%d.%d.%d.%d"
	placeFields      = 3
)

func listQueryOf(cursor string) (q pending.Query, _ *problem) {
	if cursor == "" {
		return q, nil
	}

	fields, _ := fmt.Sscanf(cursor, listCursorFormat, &q.After.Due, &q.After.EmitterIndex, &q.After.Seq, &q.Window, &q.ListID)
	if fields < placeFields || q.Window < 0 {
		return q, badRequest(fmt.Sprintf("after %.64q: want the value of next from the previous page", cursor))
	}
	return q, nil
}

func (a delayedAPI) delayedPageOf(ch fsm.ChannelInfo, page pending.Page) apitype.DelayedPage {
	out := apitype.DelayedPage{Events: []apitype.DelayedEvent{}}
	if next := page.Next; next != nil {
		out.Next = fmt.Sprintf(listCursorFormat, next.After.Due, next.After.EmitterIndex, next.After.Seq, next.Window, next.ListID)
	}

	calendar := a.machine.Calendar()
	for _, d := range page.Events {
		out.Events = append(out.Events, apitype.DelayedEvent{
			ID:          d.ID.Text(a.machine),
			Channel:     ch.Name,
			Emitter:     d.Emitter,
			Position:    apitype.Position(d.Position),
			AcceptedAt:  calendar.Time(d.Accepted),
			DueAt:       calendar.CurrentTime(d.Due),
			EventID:     d.EventID,
			EventSource: d.EventSource,
			EventType:   d.EventType,
		})
	}
	return out
}

// delayedTarget is the event that an operator's request names in its path.
type delayedTarget struct {
	emitter fsm.EmitterInfo
	seq     uint64
	action  audit.Action
}

// targetOf checks a request for one delayed event. It audits a rejection.
func (a delayedAPI) targetOf(ctx context.Context, r *http.Request, in body[apitype.ReasonRequest], actionName string) (*delayedTarget, *problem) {
	req, prob := in.decode()
	action := actionOf(r, actionName, req.Reason, pathTargets(r)...)
	if prob = cmp.Or(prob, checkReason(req.Reason, maxReason)); prob != nil {
		return nil, a.reject(ctx, action, prob)
	}
	if prob := a.readIndex(ctx); prob != nil {
		return nil, prob
	}

	id, known := pending.ParseID(a.machine, r.PathValue("id"))
	e, exists := a.machine.Emitter(id.Ref)
	if !known || !exists || id.Seq <= e.StartSeq {
		return nil, a.reject(ctx, action, newProblem(http.StatusNotFound, apitype.KindNotFound, "no such delayed event",
			fmt.Sprintf("%.64q is not the id of a delayed event; penstock delayed list prints the ids", r.PathValue("id"))).notCommitted())
	}

	action.Targets = []string{e.Channel + "/" + e.Emitter, r.PathValue("id")}
	if prob := a.requireOperator(ctx, action, e.Channel); prob != nil {
		return nil, prob
	}

	action.Targets = append(action.Targets, a.eventTargetAt(ctx, a.reader, e.ChannelIndex, id.Seq)...)
	return &delayedTarget{emitter: e, seq: id.Seq, action: action}, nil
}

// send ends the delay of one event, and waits for its first attempt.
func (a delayedAPI) send(r *http.Request, in body[apitype.ReasonRequest]) (apitype.ActionStatus, *problem) {
	timeout, _ := timeoutOf(r, maxReplayWait) // The guard has validated it.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), timeout)
	defer cancel()

	target, prob := a.targetOf(ctx, r, in, actionSendDelayed)
	if prob != nil {
		return apitype.ActionStatus{}, prob
	}

	var status emit.ReplayStatus
	err := a.auditor.Do(ctx, target.action, func([16]byte) (result, detail string) {
		status = a.pending.Send(ctx, &target.emitter, target.seq)
		detail = strings.TrimSuffix(string(status.State)+": "+status.Detail, ": ")

		switch status.State {
		case emit.ReplayDelivered, emit.ReplayResolved:
			return fsm.AuditSuccess, detail
		case emit.ReplayUnknown:
			return fsm.AuditUnknown, detail
		}
		return fsm.AuditFailure, detail
	})
	if err != nil {
		return apitype.ActionStatus{}, a.actionProblem(err)
	}
	return apitype.ActionStatus{
		ID:       r.PathValue("id"),
		Status:   string(status.State),
		Detail:   status.Detail,
		Deferred: diagnose.DeferralOf(status.Deferred, a.machine.Calendar()),
	}, nil
}

func missingCancelReason() *problem {
	return badRequest("reason: is required, because a cancellation discards events").notCommitted()
}

// cancelOne cancels one event by its id.
func (a delayedAPI) cancelOne(r *http.Request, in body[apitype.ReasonRequest]) (apitype.Cancellation, *problem) {
	ctx, cancel := a.changeContext(r)
	defer cancel()

	target, prob := a.targetOf(ctx, r, in, actionCancelDelayed)
	if prob != nil {
		return apitype.Cancellation{}, prob
	}
	if strings.TrimSpace(target.action.Reason) == "" {
		return apitype.Cancellation{}, a.reject(ctx, target.action, missingCancelReason())
	}

	out := apitype.Cancellation{Emitter: target.emitter.Emitter}
	prob = a.auditedCancel(ctx, target.action, cancelProblem, func() (string, error) {
		result, err := a.pending.Cancel(ctx, &target.emitter, target.seq)
		out.Status = cancelStatusOf(result)
		return out.Status, err
	})
	return out, prob
}

// cancelSelected takes one step in cancelling an emitter's selected events.
func (a delayedAPI) cancelSelected(r *http.Request, in body[apitype.CancelSelectedRequest]) (apitype.CancelSelectedResult, *problem) {
	ctx, cancel := a.changeContext(r)
	defer cancel()

	req, prob := in.decode()
	step, prob := a.bulkStepOf(ctx, a.reader, r, apitype.PurgeRequest(req), prob, actionCancelDelayed)
	if prob != nil {
		return apitype.CancelSelectedResult{}, prob
	}
	ch, prob := a.localChannel(step.emitter.Channel)
	if prob = cmp.Or(prob, checkNotRestoring(ch)); prob != nil {
		return apitype.CancelSelectedResult{}, prob
	}

	var result pending.BulkResult
	takeStep := func() (detail string, err error) {
		result, err = a.pending.CancelSelected(ctx, &step.emitter, step.Bulk)
		return fmt.Sprintf("%s cancelled (%s)", humanize.Count(result.Cancelled, "event"), selectorText(req.PendingSelector)), err
	}
	if req.DryRun {
		if _, err := takeStep(); err != nil {
			prob = ownerProblem(err.Error()).notCommitted()
		}
	} else {
		prob = a.auditedCancel(ctx, step.action, stepProblem, takeStep)
	}

	return apitype.CancelSelectedResult{
		Cancelled: result.Cancelled,
		TooLate:   result.TooLate,
		Next:      step.cursorAt(result.Next),
		Start:     step.cursorAt(0),
	}, prob
}

// selectorText describes a selector for the audit trail. It leaves out the key itself, which may identify a person, because
// audit records outlive events.
func selectorText(s apitype.PendingSelector) string {
	var parts []string
	for _, field := range [][2]string{{"type", s.Type}, {"since", s.Since}, {"until", s.Until}, {"event", s.EventID}} {
		if field[1] != "" {
			parts = append(parts, field[0]+" "+field[1])
		}
	}
	if s.Key != "" {
		parts = append(parts, "one order key")
	}
	if !s.Position.IsZero() {
		parts = append(parts, "position "+s.Position.String())
	}
	return cmp.Or(strings.Join(parts, ", "), "all")
}

// movedEvents returns a warning for each emitter whose pending events would be rescheduled by the new spec.
func (a channelAPI) movedEvents(have fsm.ChannelInfo, want *spec.Channel) (warnings []string) {
	for _, e := range want.Emitters {
		i := slices.IndexFunc(have.Spec.Emitters, func(old spec.Emitter) bool { return old.Name == e.Name })
		if i < 0 || (have.Spec.Emitters[i].Delay == e.Delay && have.Spec.Emitters[i].DeliverAt == e.DeliverAt) {
			continue
		}
		if info, _ := a.machine.EmitterNamed(have.Index, e.Name); info.Pending > 0 {
			warnings = append(warnings, fmt.Sprintf("emitter %s: the change of delay or deliver_at reschedules up to %s; "+
				"those whose new time has passed are due at once", e.Name, humanize.Count(info.Pending, "waiting event")))
		}
	}
	return warnings
}

// keptBatches returns a warning for each emitter whose pending events don't gain from the larger batches of the new spec. A sink
// plugin may join them.
func (a channelAPI) keptBatches(have fsm.ChannelInfo, want *spec.Channel) (warnings []string) {
	for _, e := range want.Emitters {
		old, _ := a.machine.EmitterNamed(have.Index, e.Name)
		if old.Pending > 0 && e.Batch.Events > old.Spec.Batch.Events && e.Kind != spec.KindPlugin {
			warnings = append(warnings, fmt.Sprintf("emitter %s: the larger batch.events applies only to new events, because a batch keeps "+
				"its id and its events; that leaves out %s", e.Name, humanize.Count(old.Pending, "pending event")))
		}
	}
	return warnings
}

// expiringEvents returns a warning for each existing emitter whose pending events may expire sooner under the new spec. It
// also warns if none is pending, because a dry run may be reviewed long before the spec is applied.
func (a channelAPI) expiringEvents(have fsm.ChannelInfo, want *spec.Channel) (warnings []string) {
	for _, e := range want.Emitters {
		old, exists := a.machine.EmitterNamed(have.Index, e.Name)
		if !exists || e.ExpireAfter == 0 {
			continue
		}

		shorter := old.Spec.ExpireAfter == 0 || e.ExpireAfter < old.Spec.ExpireAfter
		dueSooner := e.Delay < old.Spec.Delay || e.DeliverAt != old.Spec.DeliverAt
		if shorter || dueSooner {
			warnings = append(warnings, fmt.Sprintf("emitter %s: expire_after also applies to the events that already wait, currently %s; "+
				"those that were due more than %v ago are discarded", e.Name, humanize.Number(old.Pending), e.ExpireAfter))
		}
	}
	return warnings
}
