package api

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"penstock/cluster"
	"penstock/cluster/peer"
	"penstock/fsm"
	"penstock/node/audit"
)

type memberRequest struct {
	ID       string `json:"id"`
	Suffrage string `json:"suffrage"`
	Reason   string `json:"reason"`
	Force    bool   `json:"force"`
}

// addMember adds a known node as a non-voter, or promotes a non-voter that has every needed payload.
func (a clusterAPI) addMember(r *http.Request) (any, *problem) {
	var req memberRequest
	if prob := readJSON(r, &req); prob != nil {
		return nil, prob
	}
	switch req.Suffrage {
	case "", "nonvoter":
		return a.changeMembers(r, "cluster.join", req, func(ctx context.Context) error { return a.deps.Cluster.AddNonvoter(ctx, req.ID) })
	case "voter":
		return a.changeMembers(r, "cluster.promote", req, func(ctx context.Context) error { return a.deps.Cluster.Promote(ctx, req.ID) })
	default:
		return nil, badRequest(fmt.Sprintf("suffrage %.32q: want nonvoter or voter", req.Suffrage)).notCommitted()
	}
}

// demoteMember turns a voter into a non-voter.
func (a clusterAPI) demoteMember(r *http.Request) (any, *problem) {
	var req memberRequest
	if prob := readJSON(r, &req); prob != nil {
		return nil, prob
	}
	req.ID = r.PathValue("id")
	return a.changeMembers(r, "cluster.demote", req, func(ctx context.Context) error { return a.deps.Cluster.Demote(ctx, req.ID, req.Force) })
}

// replaceMember moves a node's vote from its lost data directory to its new one.
func (a clusterAPI) replaceMember(r *http.Request) (any, *problem) {
	var body struct {
		Reason string `json:"reason"`
	}
	if prob := readJSON(r, &body); prob != nil {
		return nil, prob
	}
	req := memberRequest{ID: r.PathValue("id"), Reason: body.Reason}
	return a.changeMembers(r, "cluster.replace", req, func(ctx context.Context) error { return a.deps.Cluster.Replace(ctx, req.ID) })
}

func (a clusterAPI) removeMember(r *http.Request) (any, *problem) {
	q := r.URL.Query()
	req := memberRequest{ID: r.PathValue("id"), Reason: q.Get("reason"), Force: isOn(r, "force")}
	return a.changeMembers(r, "cluster.remove", req, func(ctx context.Context) error { return a.deps.Cluster.Remove(ctx, req.ID, req.Force) })
}

func (a clusterAPI) changeMembers(r *http.Request, action string, req memberRequest, do func(context.Context) error) (any, *problem) {
	switch {
	case req.ID == "" || len(req.ID) > 63:
		return nil, badRequest("id: want a node id of 1 to 63 bytes").notCommitted()
	case len(req.Reason) > maxActReason:
		return nil, badRequest(fmt.Sprintf("reason: want at most %d bytes", maxActReason)).notCommitted()
	}
	if err := a.clusterAct(r, action, req, do); err != nil {
		return nil, a.memberProblem(err, "members not changed")
	}
	return map[string]string{"id": req.ID, "status": "ok"}, nil
}

// transfer hands leadership to the given node, or else to the best candidate.
func (a clusterAPI) transfer(r *http.Request) (any, *problem) {
	var req struct {
		To     string `json:"to"`
		Reason string `json:"reason"`
	}
	if prob := readJSON(r, &req); prob != nil {
		return nil, prob
	}
	if len(req.To) > 63 || len(req.Reason) > maxActReason {
		return nil, badRequest(fmt.Sprintf("want at most 63 bytes in to, and %d in reason", maxActReason)).notCommitted()
	}
	err := a.clusterAct(r, "cluster.transfer", memberRequest{ID: req.To, Reason: req.Reason}, func(ctx context.Context) error {
		return transferTo(ctx, a.deps.Cluster, req.To)
	})
	if err != nil {
		return nil, a.memberProblem(err, "leadership not transferred")
	}
	return map[string]string{"status": "ok", "leader": a.deps.Cluster.Status().Leader}, nil
}

func transferTo(ctx context.Context, c Cluster, id string) error {
	if id == "" {
		return c.Transfer(ctx)
	}
	return c.TransferTo(ctx, id)
}

// clusterAct runs an act between its audit intent and outcome (P9). An act without effect leaves no record.
func (a clusterAPI) clusterAct(r *http.Request, action string, req memberRequest, do func(context.Context) error) error {
	ctx, cancel := a.changeContext(r)
	defer cancel()
	if stands, err := a.deps.Cluster.Stands(ctx, strings.TrimPrefix(action, "cluster."), req.ID); stands {
		return err
	}
	act := actOf(r, action, req.Reason)
	if req.ID != "" {
		act.Targets = []string{req.ID}
	}
	if req.Force {
		act.Reason = "forced: " + act.Reason
	}
	var done error
	err := a.deps.Audit.Do(ctx, act, func([16]byte) (string, string) {
		done = do(ctx)
		return actResult(done)
	})
	return errors.Join(err, done)
}

func actResult(err error) (result, detail string) {
	switch {
	case err == nil:
		return fsm.AuditSuccess, ""
	case errors.Is(err, cluster.ErrRefused):
		return fsm.AuditRejected, err.Error()
	case errors.Is(err, cluster.ErrNoLeader), errors.Is(err, cluster.ErrClosed), errors.Is(err, peer.ErrForbidden):
		return fsm.AuditFailure, err.Error()
	}
	return fsm.AuditUnknown, err.Error()
}

// memberProblem separates changes that certainly did not happen from those that Raft may still commit (P7).
func (a clusterAPI) memberProblem(err error, title string) *problem {
	p := newProblem(http.StatusGatewayTimeout, kindUnknownOutcome, "unknown outcome",
		"the change has started and may still be committed: "+err.Error())
	p.Committed = "unknown"
	switch {
	case errors.Is(err, audit.ErrQuota):
		return a.actProblem(err)
	case errors.Is(err, peer.ErrForbidden):
		p = newProblem(http.StatusForbidden, kindForbidden, title, err.Error()).notCommitted()
	case errors.Is(err, cluster.ErrRefused):
		p = newProblem(http.StatusConflict, kindConflict, title, err.Error()).notCommitted()
	case errors.Is(err, cluster.ErrNoLeader), errors.Is(err, audit.ErrNoIntent):
		p = newProblem(http.StatusServiceUnavailable, kindNoLeader, "no leader", err.Error()).notCommitted()
	case errors.Is(err, cluster.ErrClosed):
		p = newProblem(http.StatusServiceUnavailable, kindShuttingDown, "shutting down", err.Error()).notCommitted()
	}
	p.Leader = a.deps.Cluster.Status().Leader
	return p
}
