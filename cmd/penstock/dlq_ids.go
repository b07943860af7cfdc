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

	// stopStatuses keep the later ids of the same order key out of further requests, because a node preserves the order only
	// within one request.
	stopStatuses []string

	// dryRun is the result of plan, once it has run.
	dryRun actionResults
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

// plan makes a dry run before the action.
func (action actionByID) plan(ctx context.Context, c *client.Client, ids []string, r apitype.ActionRequest, bar *progress) (plan actionResults, err error) {
	r.DryRun = true
	err = action.run(ctx, c, ids, r, &plan, bar)
	if isProblem(err, apitype.KindBadRequest) {
		// The action itself reports a mistake, unless the node is only too old for this dry run.
		return actionResults{}, nil
	}
	return plan, err
}

// confirmBatches announces an action that takes more events than the operator has named. It asks only a person, because the
// ids in a script are its confirmation.
func (a *app) confirmBatches(ctx context.Context, c *client.Client, action actionByID) error {
	selected, others := action.dryRun.planned()
	if others <= 0 {
		return nil
	}

	total := action.verb + " " + humanize.Count(selected+others, "event")
	parts := withBatchesText(uint64(selected), uint64(others))
	if !a.canAsk() {
		a.announce(ctx, c, total, parts)
		return nil
	}
	return a.confirm(ctx, c, total, parts)
}

func withBatchesText(selected, others uint64) string {
	return humanize.Number(selected) + " selected, and " + humanize.Number(others) + " more in their batches"
}

// runActionByID applies the action to the ids and prints the results. It fails if any id failed, and uses exitUnknown if any
// outcome is unknown.
func (a *app) runActionByID(ctx context.Context, action actionByID, ids []string, r apitype.ActionRequest) error {
	var all actionResults
	failed := a.withClient(func(c *client.Client) (err error) {
		if !r.DryRun {
			if action.dryRun, err = action.plan(ctx, c, ids, r, a.progress()); err != nil {
				return err
			}
			if err := a.confirmBatches(ctx, c, action); err != nil {
				return err
			}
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

	blocked := newBlockedLanes(action.dryRun)
	for group := range slices.Chunk(ids, idsPerRequest) {
		r.IDs = nil
		for _, id := range group {
			if blocked.stops(id) {
				blocked.add(id)
				all.add(notSent(id))
			} else {
				r.IDs = append(r.IDs, id)
			}
		}
		if len(r.IDs) == 0 {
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

		for _, result := range part.Results {
			if !r.DryRun && slices.Contains(action.stopStatuses, result.Status) {
				blocked.add(result.ID)
			}
		}
	}
	return nil
}

func notSent(id string) apitype.ActionResult {
	return apitype.ActionResult{
		Counts:  map[string]int{"not_sent": 1},
		Results: []apitype.ActionStatus{{ID: id, Status: "not_sent", Detail: "an earlier id that may have the same key or batch was not delivered"}},
	}
}

// blockedLanes remembers the order keys and batches of the ids that were not delivered.
type blockedLanes struct {
	lanesOf map[string][]string // by id; nil if they are unknown
	blocked map[string]bool
	unknown bool // an undelivered id may have any key
}

func newBlockedLanes(plan actionResults) *blockedLanes {
	b := &blockedLanes{lanesOf: map[string][]string{}, blocked: map[string]bool{}}
	for _, s := range plan.Results {
		// A batch is sent whole, so each request with one of its ids would make another attempt at it.
		if s.Lanes != nil && s.Batch != "" {
			s.Lanes = slices.Concat(s.Lanes, []string{s.Batch})
		}
		b.lanesOf[s.ID] = s.Lanes
	}
	return b
}

func (b *blockedLanes) add(id string) {
	b.unknown = b.unknown || b.lanesOf[id] == nil
	for _, lane := range b.lanesOf[id] {
		b.blocked[lane] = true
	}
}

// stops reports whether the id might overtake one that was not delivered.
func (b *blockedLanes) stops(id string) bool {
	lanes := b.lanesOf[id]
	if lanes == nil {
		return b.unknown || len(b.blocked) > 0
	}
	return slices.ContainsFunc(lanes, func(lane string) bool { return b.unknown || b.blocked[lane] })
}
