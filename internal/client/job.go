package client

import (
	"context"
	"net/http"
	"net/url"

	"penstock/event"
)

// The kinds of jobs.
const (
	JobDeadLetters = "dead_letters"
	JobDelivered   = "delivered"
)

// JobRequest selects the events of a replay job. docs/guides/replay.md explains the fields.
type JobRequest struct {
	Kind      string `json:"kind"`
	Channel   string `json:"channel"`
	Emitter   string `json:"emitter"`
	To        string `json:"to,omitempty"`
	Type      string `json:"type,omitempty"`
	Error     string `json:"error,omitempty"`
	Since     string `json:"since,omitempty"`
	FromIndex uint64 `json:"from_index,omitempty"`
	Rate      string `json:"rate,omitempty"`
	Force     bool   `json:"force,omitempty"`
	NewIDs    bool   `json:"new_ids,omitempty"`
	Reason    string `json:"reason,omitempty"`
}

// Job is a replay job. Total is the sum of the other counts.
type Job struct {
	ID        string `json:"id"`
	Kind      string `json:"kind"`
	Channel   string `json:"channel"`
	Emitter   string `json:"emitter"`
	To        string `json:"to"`
	Selection string `json:"selection,omitempty"`
	Actor     string `json:"actor"`
	State     string `json:"state"` // running | paused | cancelled | done | aborted
	Detail    string `json:"detail,omitempty"`
	StartedAt string `json:"started_at"`
	EndedAt   string `json:"ended_at,omitempty"`

	Total     uint64 `json:"total"`
	Delivered uint64 `json:"delivered"`
	Failed    uint64 `json:"failed"`
	Skipped   uint64 `json:"skipped"`
	Gone      uint64 `json:"gone"`
	Pending   uint64 `json:"pending"`

	Failures []JobFailure `json:"failures,omitempty"` // only from Client.Job
	Warnings []string     `json:"warnings,omitempty"` // only from Client.StartJob
}

// JobFailure describes the undelivered events of one batch.
type JobFailure struct {
	Position event.Position `json:"position"` // of the first one
	Events   uint32         `json:"events"`
	Status   int            `json:"status,omitempty"`
	Reason   string         `json:"reason"`
}

// JobPreview is the result of a dry run. Unless Complete is set, the counts cover only the first part of Total.
type JobPreview struct {
	Complete bool     `json:"complete"`
	Total    uint64   `json:"total"`
	Selected uint64   `json:"selected"`
	Batches  uint64   `json:"batches"`
	Skipped  uint64   `json:"skipped"`
	Gone     uint64   `json:"gone"`
	Warnings []string `json:"warnings,omitempty"`
}

// StartJob starts a replay job. After an Unknown error, list the jobs instead of repeating the call.
func (c *Client) StartJob(ctx context.Context, r JobRequest) (out Job, err error) {
	err = c.change(ctx, http.MethodPost, path("jobs"), url.Values{}, r, &out)
	return out, err
}

// PreviewJob counts the events that StartJob would send.
func (c *Client) PreviewJob(ctx context.Context, r JobRequest) (out JobPreview, err error) {
	body := struct {
		JobRequest
		DryRun bool `json:"dry_run"`
	}{r, true}
	err = c.change(ctx, http.MethodPost, path("jobs"), url.Values{}, body, &out)
	return out, err
}

// Jobs returns the unfinished jobs and the latest finished ones, newest first.
func (c *Client) Jobs(ctx context.Context) ([]Job, error) {
	var out struct {
		Jobs []Job `json:"jobs"`
	}
	err := c.read(ctx, path("jobs"), url.Values{}, &out)
	return out.Jobs, err
}

// Job returns one job with its failures.
func (c *Client) Job(ctx context.Context, id string) (out Job, err error) {
	err = c.read(ctx, path("jobs", id), url.Values{}, &out)
	return out, err
}

// ControlJob applies the verb pause, resume or cancel to a job, and returns its new state. It is safe to repeat.
func (c *Client) ControlJob(ctx context.Context, id, verb, reason string) (state string, err error) {
	var out Job
	err = c.change(ctx, http.MethodPost, path("jobs", id, verb), url.Values{}, map[string]string{"reason": reason}, &out)
	return out.State, err
}
