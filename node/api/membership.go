package api

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"penstock/client/apitype"
	"penstock/cluster"
	"penstock/cluster/peer"
	"penstock/fsm"
	"penstock/node/audit"
)

// addMember makes a node a non-voter or a voter. The cluster doesn't remember that a vote was asked for, so the caller
// repeats the request until the node has caught up. A request for a voter joins only a node that never was a member, because
// the leader rejects the promotion of a former one.
func (a clusterAPI) addMember(r *http.Request, in body[apitype.MemberRequest]) (apitype.MemberChanged, *problem) {
	req, prob := in.decode()
	if prob != nil {
		return apitype.MemberChanged{}, prob
	}

	if req.IfRunning && !a.isRunningOrMember(req.ID) {
		detail := fmt.Sprintf("%.64s is not running, or %s cannot see it, so it was not joined", req.ID, a.nodeID)
		return apitype.MemberChanged{}, newProblem(http.StatusConflict, apitype.KindConflict, "members not changed", detail).notCommitted()
	}

	join := keepsHistory(func(ctx context.Context) error { return a.cluster.AddNonvoter(ctx, req.ID) })
	promote := keepsHistory(func(ctx context.Context) error { return a.cluster.Promote(ctx, req.ID) })

	switch req.Suffrage {
	case "", "nonvoter":
		return a.changeMembers(r, "cluster.join", req, join)
	case "voter":
		changed, prob := a.changeMembers(r, "cluster.promote", req, promote)
		if prob == nil || prob.Status != http.StatusNotFound {
			return changed, prob
		}

		// A join is also refused if a concurrent request has just made the node a voter. So its problem counts only if
		// the node still isn't a member.
		_, joinProblem := a.changeMembers(r, "cluster.join", req, join)
		if joinProblem != nil && joinProblem.Status != http.StatusConflict {
			return changed, joinProblem
		}

		changed, prob = a.changeMembers(r, "cluster.promote", req, promote)
		if joinProblem != nil && prob != nil && prob.Status == http.StatusNotFound {
			return changed, joinProblem
		}
		return changed, prob
	default:
		return apitype.MemberChanged{}, badRequest(fmt.Sprintf("suffrage %.32q: want nonvoter or voter", req.Suffrage)).notCommitted()
	}
}

// isRunningOrMember accepts any member, so that a join that is repeated succeeds.
func (a clusterAPI) isRunningOrMember(id string) bool {
	isRunning := func(o cluster.Outsider) bool { return o.ID == id && o.Health == cluster.HealthAlive }
	isMember := func(m cluster.Member) bool { return m.ID == id }
	return slices.ContainsFunc(a.cluster.Outsiders(), isRunning) || slices.ContainsFunc(a.cluster.Members(), isMember)
}

// demoteMember turns a voter into a non-voter.
func (a clusterAPI) demoteMember(r *http.Request, in body[apitype.DemoteRequest]) (apitype.MemberChanged, *problem) {
	given, prob := in.decode()
	if prob != nil {
		return apitype.MemberChanged{}, prob
	}

	req := apitype.MemberRequest{ID: r.PathValue("id"), Reason: given.Reason, Force: given.Force}
	demote := keepsHistory(func(ctx context.Context) error { return a.cluster.Demote(ctx, req.ID, req.Force) })
	return a.changeMembers(r, "cluster.demote", req, demote)
}

// replaceMember moves a node's vote from its lost data directory to its new one.
func (a clusterAPI) replaceMember(r *http.Request, in body[apitype.ReasonRequest]) (apitype.MemberChanged, *problem) {
	given, prob := in.decode()
	if prob != nil {
		return apitype.MemberChanged{}, prob
	}

	req := apitype.MemberRequest{ID: r.PathValue("id"), Reason: given.Reason}
	if prob := checkMemberRequest(req); prob != nil {
		return apitype.MemberChanged{}, prob
	}

	replace := keepsHistory(func(ctx context.Context) error { return a.cluster.Replace(ctx, req.ID) })
	if _, err := a.clusterAction(r, "cluster.replace", req, replace); err != nil {
		return apitype.MemberChanged{}, a.memberProblem(err, "members not changed")
	}
	return apitype.MemberChanged{ID: req.ID, Status: "ok"}, nil
}

func (a clusterAPI) removeMember(r *http.Request) (apitype.MemberChanged, *problem) {
	q := r.URL.Query()
	req := apitype.MemberRequest{ID: r.PathValue("id"), Reason: q.Get("reason"), Force: isOn(r, "force")}
	return a.changeMembers(r, "cluster.remove", req, func(ctx context.Context) (cluster.HistoryLoss, error) {
		return a.cluster.Remove(ctx, req.ID, req.Force)
	})
}

// memberAction carries out a change of the members, or a transfer.
type memberAction func(context.Context) (cluster.HistoryLoss, error)

// keepsHistory adapts an action that removes nobody.
func keepsHistory(do func(context.Context) error) memberAction {
	return func(ctx context.Context) (cluster.HistoryLoss, error) { return cluster.HistoryKept, do(ctx) }
}

// describeLoss returns the text for the response and the audit record of a removal, or "" if nothing was lost.
func describeLoss(id string, loss cluster.HistoryLoss) string {
	switch loss {
	case cluster.HistoryKept:
		return ""
	case cluster.HistoryLost:
		return "history went with " + id + ": no live member has some of its delivered events, so they can't be searched or replayed"
	}
	return "history may have gone with " + id + ": no live member has some of the delivered events, and the leader doesn't know which it had"
}

// changeMembers makes a change that is safe to repeat: a join, promotion, demotion or removal. Its status tells the caller
// whether repeating can help. Transfers and replacements of a disk don't come here, and get 409 for every refusal.
func (a clusterAPI) changeMembers(r *http.Request, action string, req apitype.MemberRequest, do memberAction) (apitype.MemberChanged, *problem) {
	if prob := checkMemberRequest(req); prob != nil {
		return apitype.MemberChanged{}, prob
	}

	loss, err := a.clusterAction(r, action, req, do)
	if err == nil {
		return apitype.MemberChanged{ID: req.ID, Status: "ok", HistoryLost: loss != cluster.HistoryKept, Warning: describeLoss(req.ID, loss)}, nil
	}

	var p *problem
	switch {
	case errors.Is(err, cluster.ErrUnknownNode):
		p = newProblem(http.StatusServiceUnavailable, apitype.KindUnknownNode, "unknown node", err.Error())
	case errors.Is(err, cluster.ErrNotYet):
		p = newProblem(http.StatusServiceUnavailable, apitype.KindNotYet, "not yet", err.Error())
	case errors.Is(err, cluster.ErrNoSuchMember):
		p = newProblem(http.StatusNotFound, apitype.KindNotFound, "no such member", err.Error())
	default:
		return apitype.MemberChanged{}, a.memberProblem(err, "members not changed")
	}

	p.Leader = a.cluster.Status().Leader
	return apitype.MemberChanged{}, p.notCommitted()
}

func checkMemberRequest(req apitype.MemberRequest) *problem {
	if req.ID == "" || len(req.ID) > 63 {
		return badRequest("id: want a node id of 1 to 63 bytes").notCommitted()
	}
	return checkReason(req.Reason, maxActionReason)
}

// transfer hands leadership to the given node, or else to the best candidate.
func (a clusterAPI) transfer(r *http.Request, in body[apitype.TransferRequest]) (apitype.Transferred, *problem) {
	req, prob := in.decode()
	if prob != nil {
		return apitype.Transferred{}, prob
	}
	if len(req.To) > 63 || len(req.Reason) > maxActionReason {
		return apitype.Transferred{}, badRequest(fmt.Sprintf("want at most 63 bytes in to, and %d in reason", maxActionReason)).notCommitted()
	}

	transfer := keepsHistory(func(ctx context.Context) error { return transferTo(ctx, a.cluster, req.To) })
	if _, err := a.clusterAction(r, "cluster.transfer", apitype.MemberRequest{ID: req.To, Reason: req.Reason}, transfer); err != nil {
		return apitype.Transferred{}, a.memberProblem(err, "leadership not transferred")
	}
	return apitype.Transferred{Leader: a.cluster.Status().Leader, Status: "ok"}, nil
}

func transferTo(ctx context.Context, c Cluster, id string) error {
	if id == "" {
		return c.Transfer(ctx)
	}
	return c.TransferTo(ctx, id)
}

// clusterAction runs an action between its audit intent and outcome (P9). One that is already in effect, or has to
// wait, leaves no record.
func (a clusterAPI) clusterAction(r *http.Request, actionName string, req apitype.MemberRequest, do memberAction) (cluster.HistoryLoss, error) {
	ctx, cancel := a.changeContext(r)
	defer cancel()

	if noop, loss, err := a.cluster.ChangeIsNoop(ctx, strings.TrimPrefix(actionName, "cluster."), req.ID, req.Force); noop {
		return loss, err
	}

	action := actionOf(r, actionName, req.Reason)
	if req.ID != "" {
		action.Targets = []string{req.ID}
	}
	if req.Force {
		action.Reason = "forced: " + action.Reason
	}

	var loss cluster.HistoryLoss
	var actionErr error
	err := a.auditor.Do(ctx, action, func([16]byte) (string, string) {
		if loss, actionErr = do(ctx); actionErr != nil {
			return failedActionResult(actionErr)
		}
		return fsm.AuditSuccess, describeLoss(req.ID, loss)
	})
	return loss, errors.Join(err, actionErr)
}

func failedActionResult(err error) (result, detail string) {
	switch {
	case errors.Is(err, cluster.ErrRejected):
		return fsm.AuditRejected, err.Error()
	case errors.Is(err, cluster.ErrNoLeader), errors.Is(err, cluster.ErrClosed), errors.Is(err, peer.ErrForbidden):
		return fsm.AuditFailure, err.Error()
	}
	return fsm.AuditUnknown, err.Error()
}

// memberProblem separates changes that certainly did not happen from those that Raft may still commit (P7).
func (a clusterAPI) memberProblem(err error, title string) *problem {
	p := newProblem(http.StatusGatewayTimeout, apitype.KindUnknownOutcome, "unknown outcome",
		"the change has started and may still be committed: "+err.Error())
	p.Committed = "unknown"

	switch {
	case errors.Is(err, audit.ErrQuota):
		return a.actionProblem(err)
	case errors.Is(err, peer.ErrForbidden):
		p = newProblem(http.StatusForbidden, apitype.KindForbidden, title, err.Error()).notCommitted()
	case errors.Is(err, cluster.ErrRejected):
		p = newProblem(http.StatusConflict, apitype.KindConflict, title, err.Error()).notCommitted()
	case errors.Is(err, cluster.ErrNoLeader), errors.Is(err, audit.ErrNoIntent):
		p = newProblem(http.StatusServiceUnavailable, apitype.KindNoLeader, "no leader", err.Error()).notCommitted()
	case errors.Is(err, cluster.ErrClosed):
		p = newProblem(http.StatusServiceUnavailable, apitype.KindShuttingDown, "shutting down", err.Error()).notCommitted()
	}

	p.Leader = a.cluster.Status().Leader
	return p
}
