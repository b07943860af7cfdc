package client

import (
	"context"
	"net/http"
	"net/url"
	"time"

	"penstock/client/apitype"
)

// Cluster returns the responding node's view.
func (c *Client) Cluster(ctx context.Context) (apitype.Cluster, error) {
	var out apitype.Cluster
	err := c.get(ctx, path("cluster"), nil, &out)
	return out, err
}

// Members lists the members of the cluster, as the responding node sees them.
func (c *Client) Members(ctx context.Context) ([]apitype.Member, error) {
	var out apitype.MemberList
	err := c.get(ctx, path("cluster", "members"), nil, &out)
	return out.Members, err
}

// SetMember makes a node a "nonvoter" or a "voter", and joins it first if necessary. To take a vote away, use DemoteMember.
//
// Like DemoteMember and RemoveMember, it succeeds if the change is already in effect, so repeat it while its error is
// Retryable. Until a request for a voter has succeeded, the node may be a nonvoter.
//
// A request for a voter succeeds only while the node can vote. For a node that was removed it is refused, so add such a node as
// a nonvoter first.
func (c *Client) SetMember(ctx context.Context, id, suffrage string) error {
	return c.changeIdempotent(ctx, http.MethodPost, path("cluster", "members"), nil, apitype.MemberRequest{ID: id, Suffrage: suffrage}, nil)
}

// JoinRunning is SetMember for a nonvoter, but it is refused unless the responding node sees the new one running.
func (c *Client) JoinRunning(ctx context.Context, id string) error {
	body := apitype.MemberRequest{ID: id, Suffrage: "nonvoter", IfRunning: true}
	return c.changeIdempotent(ctx, http.MethodPost, path("cluster", "members"), nil, body, nil)
}

// MemberOptions are the options of a membership change.
type MemberOptions struct {
	// Force allows a change that leaves no spare voter, and a removal that gives up history.
	Force  bool
	Reason string // for the audit trail
}

// handoverWait is the extra time for a node to hand over its emitters before it loses its vote.
const handoverWait = 15 * time.Second

// RemoveMember removes a node from the cluster. The error is NotFound if the node never was a member. It is Retryable
// while the node is the last live member with some of the history. The result says if history went with the node.
func (c *Client) RemoveMember(ctx context.Context, id string, o MemberOptions) (apitype.MemberChanged, error) {
	q := url.Values{}
	if o.Force {
		q.Set("force", "1")
	}
	if o.Reason != "" {
		q.Set("reason", o.Reason)
	}

	var out apitype.MemberChanged
	err := c.send(ctx, request{
		method:     http.MethodDelete,
		path:       path("cluster", "members", id),
		query:      q,
		write:      true,
		idempotent: true,
		wait:       handoverWait,
	}, nil, &out)
	return out, err
}

// ReplaceMember moves a node's vote from its lost data directory to its new one.
func (c *Client) ReplaceMember(ctx context.Context, id, reason string) error {
	body := apitype.ReasonRequest{Reason: reason}
	return c.send(ctx, request{method: http.MethodPost, path: path("cluster", "members", id, "replace"), write: true}, body, nil)
}

// DemoteMember makes a voter a nonvoter. The error is NotFound if the node is not a member.
func (c *Client) DemoteMember(ctx context.Context, id string, o MemberOptions) error {
	body := apitype.DemoteRequest{Force: o.Force, Reason: o.Reason}
	return c.send(ctx, request{
		method:     http.MethodPost,
		path:       path("cluster", "members", id, "demote"),
		write:      true,
		idempotent: true,
		wait:       handoverWait,
	}, body, nil)
}

// Transfer hands leadership to a node, or to the best one when to is empty. Don't repeat the latter after an unknown
// outcome, because the leadership would move again.
func (c *Client) Transfer(ctx context.Context, to string) error {
	return c.change(ctx, http.MethodPost, path("cluster", "transfer"), nil, apitype.TransferRequest{To: to}, nil)
}

// BoundDedup sets how much memory each node may use to remember event IDs, across all channels.
func (c *Client) BoundDedup(ctx context.Context, bound apitype.Size, reason string) (apitype.Dedup, error) {
	query := url.Values{}
	if reason != "" {
		query.Set("reason", reason)
	}

	var out apitype.Dedup
	err := c.change(ctx, http.MethodPut, path("cluster", "dedup"), query, apitype.DedupRequest{Bound: bound}, &out)
	return out, err
}

// ConfirmTime accepts the time of the nodes' clocks after they have jumped by more than seven days.
func (c *Client) ConfirmTime(ctx context.Context, reason string) (apitype.ConfirmedTime, error) {
	var out apitype.ConfirmedTime
	err := c.change(ctx, http.MethodPost, path("cluster", "confirm-time"), nil, apitype.ReasonRequest{Reason: reason}, &out)
	return out, err
}

// ResumeCluster ends the hold with which a cluster comes up after a restore or a recovery. It changes nothing if there is none.
func (c *Client) ResumeCluster(ctx context.Context, reason string) (apitype.Resumed, error) {
	var out apitype.Resumed
	err := c.change(ctx, http.MethodPost, path("cluster", "resume"), nil, apitype.ReasonRequest{Reason: reason}, &out)
	return out, err
}

// StartBackup asks the leader for a full backup to the bucket. It does not wait for the upload.
func (c *Client) StartBackup(ctx context.Context, reason string) (apitype.BackupStarted, error) {
	var out apitype.BackupStarted
	err := c.change(ctx, http.MethodPost, path("cluster", "backup", "start"), nil, apitype.ReasonRequest{Reason: reason}, &out)
	return out, err
}

// Snapshot asks the responding node to take a snapshot now.
func (c *Client) Snapshot(ctx context.Context) error {
	return c.change(ctx, http.MethodPost, path("cluster", "snapshot"), nil, nil, nil)
}

// Ready returns nil if a node responds to /readyz with 200. Otherwise the error has the reason.
func (c *Client) Ready(ctx context.Context) error { return c.probe(ctx, "/readyz") }

// Alive returns nil if a node responds to /healthz.
func (c *Client) Alive(ctx context.Context) error { return c.probe(ctx, "/healthz") }

func (c *Client) probe(ctx context.Context, path string) error {
	resp, err := c.do(ctx, request{method: http.MethodGet, path: path})
	if err != nil {
		return err
	}
	return resp.Body.Close()
}
