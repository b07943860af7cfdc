package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"net/http"
	"strings"

	"penstock/client/apitype"
	"penstock/cluster/peer"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/spec"
	"penstock/node/audit"
	"penstock/node/dispatch/pending"
	"penstock/node/storage/logread"
)

// bulkStep is one step of a purge or of a bulk cancellation.
type bulkStep struct {
	pending.Bulk
	emitter  fsm.EmitterInfo
	action   audit.Action
	selector apitype.PendingSelector
}

// bulkStepOf checks the request for a step, and audits a rejection. malformed is the problem from decoding it, if any.
func (a *backend) bulkStepOf(ctx context.Context, reader *logread.Reader, r *http.Request, req apitype.PurgeRequest, malformed *problem, actionName string) (bulkStep, *problem) {
	// A cursor has its own times, so it stays valid when an age in since moves past a fixed until. Its checksum covers the
	// times in the request.
	selector := req.PendingSelector
	if req.Cursor != "" {
		selector.Since, selector.Until = "", ""
	}

	selection, badSelector := a.selectionOf(selector)
	hiddenKey := a.admitKey(r, apitype.Selector{Channel: r.PathValue("channel"), Key: req.Key})
	e, action, prob := a.emitterOfReason(ctx, r, req.Reason, cmp.Or(malformed, badSelector, checkBulk(req), hiddenKey), actionName)
	if prob != nil {
		return bulkStep{}, prob
	}

	step := bulkStep{
		Bulk:     pending.Bulk{Selection: selection, Last: e.NextSeq - 1, DryRun: req.DryRun},
		emitter:  e,
		action:   action,
		selector: req.PendingSelector,
	}
	if prob := a.checkNamed(ctx, reader, &step); prob != nil {
		if req.DryRun {
			return bulkStep{}, prob
		}
		return bulkStep{}, a.reject(ctx, action, prob)
	}
	if req.Cursor == "" {
		return step, nil
	}

	_, err := fmt.Sscanf(req.Cursor, bulkCursorFormat, &step.First, &step.Last, &step.Selection.Since, &step.Selection.Until)
	if err != nil || req.Cursor != step.cursorAt(step.First) {
		detail := fmt.Sprintf("cursor %.64q: want the value of next or start from an earlier step with the same path and selection", req.Cursor)
		return bulkStep{}, a.reject(ctx, action, badRequest(detail).notCommitted())
	}
	step.Last = min(step.Last, e.NextSeq-1)
	return step, nil
}

// checkNamed checks a selection by key, id or position. It narrows the step to the part of the log that a position needs.
func (a *backend) checkNamed(ctx context.Context, reader *logread.Reader, step *bulkStep) *problem {
	if !step.Selection.NamesEvents() {
		return nil
	}
	if prob := a.requireEnabled(command.PurgeEvents{}, "nothing was discarded"); prob != nil {
		return prob
	}
	if step.Selection.Position.IsZero() {
		return nil
	}

	e := &step.emitter
	seq, err := reader.SeqAt(ctx, e.ChannelIndex, step.Selection.Position)
	if errors.Is(err, logread.ErrNoEvent) {
		return newProblem(http.StatusNotFound, apitype.KindNotFound, "no such event",
			fmt.Sprintf("channel %s has no event at position %s", e.Channel, step.Selection.Position)).notCommitted()
	}
	if err != nil {
		return readProblem(err).notCommitted()
	}
	step.Last = min(step.Last, seq)

	// Whether an ordered batch may lose the event depends on the batches before it.
	if batch, _ := a.machine.BatchOf(e.EmitterRef, seq); (batch.First == batch.Last && e.Spec.Batch.Events == 1) || e.Order == spec.OrderNone {
		step.First = step.Last
	}
	return nil
}

func checkBulk(req apitype.PurgeRequest) *problem {
	if strings.TrimSpace(req.Reason) == "" && !req.DryRun {
		return badRequest("reason: is required, because this request discards events").notCommitted()
	}
	return nil
}

// bulkCursorFormat holds the first and the last sequence number that remain, and the stamps of since and until. Those may be
// ages, which would otherwise select other events than the operator has counted.
const bulkCursorFormat = "%d.%d.%d.%d"

// cursorAt returns the cursor that continues at a sequence number, or "" if nothing remains. It ends with a checksum, so
// that a client which forgets the selection, or mixes up emitters or actions, doesn't discard events that it never counted.
func (s *bulkStep) cursorAt(first uint64) string {
	if first > s.Last {
		return ""
	}

	bounds := fmt.Sprintf(bulkCursorFormat, first, s.Last, s.Selection.Since, s.Selection.Until)
	request := fmt.Appendf(nil, "%s %s %d %d %s", bounds, s.action.Name, s.emitter.ChannelIndex, s.emitter.EmitterIndex, selectorText(s.selector))
	request = append(request, s.selector.Key...)
	return fmt.Sprintf("%s.%x", bounds, crc32.ChecksumIEEE(request))
}

func noVerdictsProblem(err error) *problem {
	return newProblem(http.StatusConflict, apitype.KindConflict, "nothing was discarded", err.Error()).notCommitted()
}

// auditResultOf returns the result in the audit trail for the error of a purge or a cancellation.
func auditResultOf(err error) string {
	if errors.Is(err, pending.ErrNoVerdicts) {
		return fsm.AuditFailure
	}
	return fsm.AuditUnknown
}

// stepProblem returns the problem for the error of a step, or nil. Some events may be discarded despite the error.
func stepProblem(err error) *problem {
	switch {
	case errors.Is(err, peer.ErrForbidden):
		return notAllowed(err)
	case errors.Is(err, pending.ErrNoVerdicts):
		return noVerdictsProblem(err)
	case err != nil:
		return ownerProblem("the request is not finished; repeat it only with a cursor from its dry run or its previous step: " + err.Error())
	}
	return nil
}
