package api

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"penstock/client/apitype"
	"penstock/cluster"
	"penstock/cluster/peer"
	"penstock/fsm"
	"penstock/node/audit"
)

// addMember adds a known node as a non-voter, or promotes a non-voter that has every needed payload.
func (a clusterAPI) addMember(r *http.Request, in body[apitype.MemberRequest]) (apitype.MemberChanged, *problem) {
	req, prob := in.decode()
	if prob != nil {
		return apitype.MemberChanged{}, prob
	}

	switch req.Suffrage {
	case "", "nonvoter":
		return a.changeMembers(r, "cluster.join", req, func(ctx context.Context) error { return a.deps.Cluster.AddNonvoter(ctx, req.ID) })
	case "voter":
		return a.changeMembers(r, "cluster.promote", req, func(ctx context.Context) error { return a.deps.Cluster.Promote(ctx, req.ID) })
	default:
		return apitype.MemberChanged{}, badRequest(fmt.Sprintf("suffrage %.32q: want nonvoter or voter", req.Suffrage)).notCommitted()
	}
}

// demoteMember turns a voter into a non-voter.
func (a clusterAPI) demoteMember(r *http.Request, in body[apitype.DemoteRequest]) (apitype.MemberChanged, *problem) {
	given, prob := in.decode()
	if prob != nil {
		return apitype.MemberChanged{}, prob
	}

	req := apitype.MemberRequest{ID: r.PathValue("id"), Reason: given.Reason, Force: given.Force}
	return a.changeMembers(r, "cluster.demote", req, func(ctx context.Context) error { return a.deps.Cluster.Demote(ctx, req.ID, req.Force) })
}

// replaceMember moves a node's vote from its lost data directory to its new one.
func (a clusterAPI) replaceMember(r *http.Request, in body[apitype.ReasonRequest]) (apitype.MemberChanged, *problem) {
	given, prob := in.decode()
	if prob != nil {
		return apitype.MemberChanged{}, prob
	}

	req := apitype.MemberRequest{ID: r.PathValue("id"), Reason: given.Reason}
	return a.changeMembers(r, "cluster.replace", req, func(ctx context.Context) error { return a.deps.Cluster.Replace(ctx, req.ID) })
}

func (a clusterAPI) removeMember(r *http.Request) (apitype.MemberChanged, *problem) {
	q := r.URL.Query()
	req := apitype.MemberRequest{ID: r.PathValue("id"), Reason: q.Get("reason"), Force: isOn(r, "force")}
	return a.changeMembers(r, "cluster.remove", req, func(ctx context.Context) error { return a.deps.Cluster.Remove(ctx, req.ID, req.Force) })
}

func (a clusterAPI) changeMembers(
	r *http.Request, action string, req apitype.MemberRequest, do func(context.Context) error,
) (apitype.MemberChanged, *problem) {
	switch {
	case req.ID == "" || len(req.ID) > 63:
		return apitype.MemberChanged{}, badRequest("id: want a node id of 1 to 63 bytes").notCommitted()
	case len(req.Reason) > maxActionReason:
		return apitype.MemberChanged{}, badRequest(fmt.Sprintf("reason: want at most %d bytes", maxActionReason)).notCommitted()
	}

	if err := a.clusterAction(r, action, req, do); err != nil {
		return apitype.MemberChanged{}, a.memberProblem(err, "members not changed")
	}
	return apitype.MemberChanged{ID: req.ID, Status: "ok"}, nil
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

	err := a.clusterAction(r, "cluster.transfer", apitype.MemberRequest{ID: req.To, Reason: req.Reason}, func(ctx context.Context) error {
		return transferTo(ctx, a.deps.Cluster, req.To)
	})
	if err != nil {
		return apitype.Transferred{}, a.memberProblem(err, "leadership not transferred")
	}
	return apitype.Transferred{Leader: a.deps.Cluster.Status().Leader, Status: "ok"}, nil
}

func transferTo(ctx context.Context, c Cluster, id string) error {
	if id == "" {
		return c.Transfer(ctx)
	}
	return c.TransferTo(ctx, id)
}

// clusterAction runs an action between its audit intent and outcome (P9). An action without effect leaves no record.
func (a clusterAPI) clusterAction(r *http.Request, actionName string, req apitype.MemberRequest, do func(context.Context) error) error {
	ctx, cancel := a.changeContext(r)
	defer cancel()

	if noop, err := a.deps.Cluster.ChangeIsNoop(ctx, strings.TrimPrefix(actionName, "cluster."), req.ID); noop {
		return err
	}

	action := actionOf(r, actionName, req.Reason)
	if req.ID != "" {
		action.Targets = []string{req.ID}
	}
	if req.Force {
		action.Reason = "forced: " + action.Reason
	}

	var actionErr error
	err := a.deps.Audit.Do(ctx, action, func([16]byte) (string, string) {
		actionErr = do(ctx)
		return actionResult(actionErr)
	})
	return errors.Join(err, actionErr)
}

func actionResult(err error) (result, detail string) {
	switch {
	case err == nil:
		return fsm.AuditSuccess, ""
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
	case errors.Is(err, cluster.ErrUnknownNode):
		p = newProblem(http.StatusConflict, apitype.KindUnknownNode, title, err.Error()).notCommitted()
	case errors.Is(err, cluster.ErrRejected):
		p = newProblem(http.StatusConflict, apitype.KindConflict, title, err.Error()).notCommitted()
	case errors.Is(err, cluster.ErrNoLeader), errors.Is(err, audit.ErrNoIntent):
		p = newProblem(http.StatusServiceUnavailable, apitype.KindNoLeader, "no leader", err.Error()).notCommitted()
	case errors.Is(err, cluster.ErrClosed):
		p = newProblem(http.StatusServiceUnavailable, apitype.KindShuttingDown, "shutting down", err.Error()).notCommitted()
	}

	p.Leader = a.deps.Cluster.Status().Leader
	return p
}
