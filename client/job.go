package client

import (
	"context"
	"net/http"

	"penstock/client/apitype"
)

// StartJob starts a replay job. After an Unknown error, list the jobs instead of retrying the call.
// For a dry run, call PreviewJob.
func (c *Client) StartJob(ctx context.Context, r apitype.JobRequest) (apitype.Job, error) {
	var out apitype.Job
	err := c.change(ctx, http.MethodPost, path("jobs"), nil, r, &out)
	return out, err
}

// MoveQueue starts a move task for a queue. Use Job to follow its progress, and ControlJob to cancel it.
// After an Unknown error, list the jobs instead of retrying the call.
func (c *Client) MoveQueue(ctx context.Context, channel, emitter string, r apitype.MoveRequest) (apitype.Job, error) {
	var out apitype.Job
	err := c.change(ctx, http.MethodPost, path("emitters", channel, emitter, "move"), nil, r, &out)
	return out, err
}

// PreviewJob counts the events that StartJob would send. A large count takes several requests.
func (c *Client) PreviewJob(ctx context.Context, r apitype.JobRequest) (apitype.JobPreview, error) {
	return c.WatchJobPreview(ctx, r, func(apitype.JobPreview) {})
}

// WatchJobPreview is PreviewJob, but also calls progress with the counts so far before each further request.
func (c *Client) WatchJobPreview(ctx context.Context, r apitype.JobRequest, progress func(apitype.JobPreview)) (apitype.JobPreview, error) {
	r.DryRun = true
	for {
		var out apitype.JobPreview
		if err := c.changeIdempotent(ctx, http.MethodPost, path("jobs"), nil, r, &out); err != nil || out.Next == "" {
			return out, err
		}

		progress(out)
		r.Cursor = out.Next
	}
}

// Jobs returns the unfinished jobs and the latest finished ones, newest first.
func (c *Client) Jobs(ctx context.Context) ([]apitype.Job, error) {
	var out apitype.JobList
	err := c.read(ctx, path("jobs"), nil, &out)
	return out.Jobs, err
}

// Job returns one job with its failures.
func (c *Client) Job(ctx context.Context, id string) (apitype.Job, error) {
	var out apitype.Job
	err := c.read(ctx, path("jobs", id), nil, &out)
	return out, err
}

// ControlJob applies the verb pause, resume or cancel to a job, and returns its new state. It is safe to retry.
func (c *Client) ControlJob(ctx context.Context, id, verb, reason string) (state string, err error) {
	var out apitype.JobState
	err = c.change(ctx, http.MethodPost, path("jobs", id, verb), nil, apitype.ReasonRequest{Reason: reason}, &out)
	return out.State, err
}
