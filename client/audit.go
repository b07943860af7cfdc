package client

import (
	"context"

	"penstock/client/apitype"
)

// WhoAmI returns the name and the roles that the responding node gives this client. It needs no role and no quorum.
func (c *Client) WhoAmI(ctx context.Context) (apitype.Caller, error) {
	var out apitype.Caller
	err := c.get(ctx, path("whoami"), nil, &out)
	return out, err
}

// AuditOptions select a page of the audit trail. A record must meet all criteria that are set.
type AuditOptions struct {
	Action   string // exact, a prefix such as dlq.*, or a word such as pause; the Problem for an unknown one has Field "action"
	Actor    string
	Target   string // one of the record's IDs, or a prefix such as eu-*; a channel also matches its emitters and sources
	Result   string // success, failure, rejected, timeout or unknown
	OpenOnly bool   // only records without a result
	Newest   bool   // newest first
	Limit    int    // up to 1000, and 100 by default

	// After and Before are exclusive bounds on Seq. To paginate, set them to Next and Before of the previous page.
	After, Before uint64
}

// AuditPage returns one page of the audit trail.
func (c *Client) AuditPage(ctx context.Context, o AuditOptions) (apitype.AuditPage, error) {
	q := queryOf(map[string]string{
		"action": o.Action,
		"actor":  o.Actor,
		"target": o.Target,
		"result": o.Result,
		"limit":  unlessZero(o.Limit),
		"after":  unlessZero(o.After),
		"before": unlessZero(o.Before),
	})
	if o.OpenOnly {
		q.Set("open", "1")
	}
	if o.Newest {
		q.Set("order", "newest")
	}

	var out apitype.AuditPage
	err := c.read(ctx, path("audit"), q, &out)
	return out, err
}

// Audit returns up to limit records, newest first. Use [Client.AuditPage] to filter or paginate.
func (c *Client) Audit(ctx context.Context, limit int) ([]apitype.AuditRecord, error) {
	page, err := c.AuditPage(ctx, AuditOptions{Newest: true, Limit: limit})
	return page.Records, err
}
