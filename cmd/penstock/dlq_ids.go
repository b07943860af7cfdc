package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/humanize"
)

const (
	// replayTimeout exceeds the default webhook.timeout, so a hanging destination counts as failed, not unknown.
	replayTimeout = 25 * time.Second

	// idsPerRequest is the largest number of ids that the API accepts in one request.
	idsPerRequest = 50
)

// actionByID is a replay or a discard by id.
type actionByID struct {
	verb string // completes "This will"
	do   func(*client.Client, context.Context, apitype.ActionRequest) (apitype.ActionResult, error)

	// successStatuses do not make the command fail.
	successStatuses []string

	// stopStatuses prevent further requests, because a node preserves the order of a key only within one request.
	stopStatuses []string
}

var (
	replayByID = actionByID{
		verb:            "resend",
		do:              (*client.Client).Replay,
		successStatuses: []string{"delivered", "filtered", "resolved", "would_replay", "would_filter"},
		stopStatuses:    []string{"failed", "not_sent", "unknown", "in_progress"},
	}
	discardByID = actionByID{
		verb:            "permanently discard",
		do:              (*client.Client).Discard,
		successStatuses: []string{"discarded", "resolved", "would_discard"},
	}
)

// actionResults joins the responses to several requests. Intent and RequestID are those of the first.
type actionResults struct {
	apitype.ActionResult
	MoreIntents []string `json:"more_intents,omitempty"`
}

func (r *actionResults) add(part apitype.ActionResult) {
	if r.Counts == nil {
		r.Intent = part.Intent
		r.RequestID = part.RequestID
		r.Counts = map[string]int{}
	} else if part.Intent != "" {
		r.MoreIntents = append(r.MoreIntents, part.Intent)
	}

	for status, n := range part.Counts {
		r.Counts[status] += n
	}
	r.Results = append(r.Results, part.Results...)
	for _, text := range part.Warnings {
		if !slices.Contains(r.Warnings, text) {
			r.Warnings = append(r.Warnings, text)
		}
	}
}

func (r *actionResults) count(statuses ...string) (n int) {
	for _, s := range statuses {
		n += r.Counts[s]
	}
	return n
}

// planned counts the ids that a dry run would act on, and the other events of their batches.
func (r *actionResults) planned() (selected, others int) {
	batches := map[string]bool{}
	for _, s := range r.Results {
		if s.Status != "would_replay" && s.Status != "would_discard" {
			continue
		}

		selected++
		if s.Batch == "" {
			continue
		}
		if !batches[s.Batch] {
			batches[s.Batch] = true
			others += s.Events
		}
		others--
	}
	return selected, others
}

// confirmBatches announces an action that takes more events than the operator has named. It asks only a person, because the
// ids in a script are its confirmation.
func (a *app) confirmBatches(ctx context.Context, c *client.Client, action actionByID, ids []string, r apitype.ActionRequest) error {
	if r.DryRun {
		return nil
	}

	var plan actionResults
	r.DryRun = true
	err := action.run(ctx, c, ids, r, &plan, a.progress())
	if isProblem(err, apitype.KindBadRequest) {
		return nil // The action itself reports a mistake, unless the node is only too old for this dry run.
	}
	if err != nil {
		return err
	}

	selected, others := plan.planned()
	if others <= 0 {
		return nil
	}

	total := action.verb + " " + humanize.Count(selected+others, "event")
	parts := humanize.Number(selected) + " selected, and " + humanize.Number(others) + " more in their batches"
	if !a.canAsk() {
		a.announce(ctx, c, total, parts)
		return nil
	}
	return a.confirm(ctx, c, total, parts)
}

// runActionByID applies the action to the ids and prints the results. It fails if any id failed, and uses exitUnknown if any
// outcome is unknown.
func (a *app) runActionByID(ctx context.Context, action actionByID, ids []string, r apitype.ActionRequest) error {
	var all actionResults
	failed := a.withClient(func(c *client.Client) error {
		if err := a.confirmBatches(ctx, c, action, ids, r); err != nil {
			return err
		}
		return action.run(ctx, c, ids, r, &all, a.progress())
	})
	if len(all.Results) == 0 {
		return failed
	}

	err := a.print(all, func(w io.Writer) {
		row(w, "ID", "STATUS", "DETAIL")
		for _, s := range all.Results {
			row(w, s.ID, s.Status, s.Detail)
		}
	})
	a.warn(all.Warnings)

	switch {
	case failed != nil:
		return fmt.Errorf("after %d of %d ids: %w", len(all.Results), len(ids), failed)
	case err != nil:
		return err
	case all.count("unknown") > 0:
		return errActionUnknown
	case all.count(action.successStatuses...) < len(ids):
		return errReported
	}
	return nil
}

// run makes the requests one after the other, in the order of the ids.
func (action actionByID) run(ctx context.Context, c *client.Client, ids []string, r apitype.ActionRequest, all *actionResults, bar *progress) error {
	defer bar.end()

	for r.IDs = range slices.Chunk(ids, idsPerRequest) {
		if !r.DryRun && all.count(action.stopStatuses...) > 0 {
			all.add(notSent(r.IDs))
			continue
		}

		if done := len(all.Results); done > 0 {
			bar.show(uint64(done), uint64(len(ids)), humanize.Number(done)+" of "+humanize.Count(len(ids), "id"))
		}
		part, err := action.do(c, ctx, r)
		if err != nil {
			return err
		}
		all.add(part)
	}
	return nil
}

func notSent(ids []string) apitype.ActionResult {
	return apitype.ActionResult{
		Counts: map[string]int{"not_sent": len(ids)},
		Results: mapSlice(ids, func(id string) apitype.ActionStatus {
			return apitype.ActionStatus{
				ID:     id,
				Status: "not_sent",
				Detail: "an earlier id was not delivered and may have the same key",
			}
		}),
	}
}
