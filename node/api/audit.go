package api

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"strconv"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/node/audit"
)

// auditAPI lists the audit trail.
type auditAPI struct{ *backend }

const (
	// maxReason limits the reason of an action, in bytes. maxActionReason leaves space for a prefix such as "forced: ".
	maxReason       = 1024
	maxActionReason = 1000
	maxTarget       = 256
	maxAuditPage    = 1000
)

func actionOf(r *http.Request, action, reason string, targets ...string) audit.Action {
	return audit.Action{
		Actor:     actorOf(r),
		Name:      action,
		Reason:    reason,
		RequestID: r.Header.Get(requestHeader),
		Targets:   targets,
	}
}

// pathTargets returns the channel, emitter or node that the path names.
func pathTargets(r *http.Request) []string {
	target := cmp.Or(r.PathValue("channel"), r.PathValue("id"))
	if target == "" {
		return nil
	}

	if name := cmp.Or(r.PathValue("emitter"), r.PathValue("source")); name != "" {
		target += "/" + name
	}
	return []string{target[:min(len(target), maxTarget)]}
}

func checkReason(reason string, limit int) *problem {
	if len(reason) > limit {
		return badRequest(fmt.Sprintf("reason: got %d bytes, want at most %d", len(reason), limit)).notCommitted()
	}
	return nil
}

// audited runs do between the action's intent and its outcome (P9). detail is recorded if do succeeds.
//
// An action that changes nothing must write nothing, so callers check that first with a linearizable read.
// If a concurrent change lands after that read, the action counts as having come first.
func (a *backend) audited(ctx context.Context, action audit.Action, detail string, do func() *problem) *problem {
	return a.auditedWith(ctx, action, func() (string, *problem) { return detail, do() })
}

// auditedWith is audited for an action whose detail is known only once it has run.
func (a *backend) auditedWith(ctx context.Context, action audit.Action, do func() (detail string, prob *problem)) (prob *problem) {
	if err := action.CheckChanges(); err != nil {
		return a.reject(ctx, action, badSpec(err.Error()))
	}

	err := a.auditor.Do(ctx, action, func([16]byte) (string, string) {
		var detail string
		detail, prob = do()
		return outcomeOf(prob, detail)
	})
	if err != nil {
		return a.actionProblem(err)
	}
	return prob
}

// outcomeOf returns the audit result and detail of an action. success is the detail if prob is nil.
func outcomeOf(prob *problem, success string) (result, detail string) {
	if prob == nil {
		return fsm.AuditSuccess, success
	}

	why := prob.kind() + ": " + prob.Detail
	if prob.Committed == "unknown" {
		return fsm.AuditUnknown, why
	}
	return fsm.AuditFailure, why
}

// reject records that the action was rejected with prob, and returns prob.
func (a *backend) reject(ctx context.Context, action audit.Action, prob *problem) *problem {
	a.auditor.Reject(ctx, action, prob.Detail)
	return prob
}

// actionProblem is proposeProblem for an operator's action, which is not always safe to retry.
func (a *backend) actionProblem(err error) *problem {
	prob := a.proposeProblem(err)
	if prob.Committed == "unknown" {
		prob.Detail = "check the audit trail before you retry the request: " + err.Error()
	}
	return prob
}

func (a auditAPI) listAudit(r *http.Request) (list[apitype.AuditPage], *problem) {
	q, prob := auditQueryOf(r)
	if prob != nil {
		return list[apitype.AuditPage]{}, prob
	}

	ctx, cancel := a.requestContext(r)
	defer cancel()

	if prob := a.fresh(ctx, r); prob != nil {
		return list[apitype.AuditPage]{}, prob
	}
	if prob := waitForCore(ctx); prob != nil {
		return list[apitype.AuditPage]{}, prob
	}

	records := a.machine.Audit(q)
	if len(records) == 0 {
		if err := audit.CheckAction(a.machine, r.URL.Query().Get("action")); err != nil {
			prob := badRequest(err.Error())
			prob.Field = "action"
			return list[apitype.AuditPage]{}, prob
		}
	}

	page := apitype.AuditPage{Records: []apitype.AuditRecord{}, PartlyDeleted: a.machine.AuditPruned()}
	switch {
	case len(records) < q.Limit: // the last page has no cursor
	case q.Newest:
		page.Before = records[q.Limit-1].Seq
	default:
		page.Next = records[q.Limit-1].Seq
	}

	recordOf := audit.RecordOf
	if a.isAdmin(r) {
		recordOf = audit.RecordForAdmins
	}

	cal := a.machine.Calendar()
	return listOf(page, records, func(r fsm.AuditRecord) apitype.AuditRecord { return recordOf(r, cal) }), nil
}

func auditQueryOf(r *http.Request) (fsm.AuditQuery, *problem) {
	v := r.URL.Query()
	q := fsm.AuditQuery{Newest: v.Get("order") == "newest", OpenOnly: isOn(r, "open")}
	q.Match = audit.Filter{Action: v.Get("action"), Actor: v.Get("actor"), Target: v.Get("target"), Result: v.Get("result")}.Matcher()

	var err error
	if q.Before, err = strconv.ParseUint(cmp.Or(v.Get("before"), "0"), 10, 64); err != nil {
		return q, badRequest(fmt.Sprintf("before %.64q: want the seq of a record", v.Get("before")))
	}
	if q.After, err = strconv.ParseUint(cmp.Or(v.Get("after"), "0"), 10, 64); err != nil {
		return q, badRequest(fmt.Sprintf("after %.64q: want the seq of a record", v.Get("after")))
	}
	if q.Limit, err = strconv.Atoi(cmp.Or(v.Get("limit"), "100")); err != nil || q.Limit < 1 || q.Limit > maxAuditPage {
		return q, badRequest(fmt.Sprintf("limit %.64q: want 1 to %d", v.Get("limit"), maxAuditPage))
	}
	return q, nil
}
