package api

import (
	"bufio"
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"time"

	"penstock/client/apitype"
	"penstock/dlq"
	"penstock/emit/replay"
	"penstock/node/access"
	"penstock/node/audit"
	"penstock/node/dispatch/deadletter"
)

const (
	maxIDBytes = 64
	// maxReplayWait is the default and the highest ?timeout= of a replay, a discard or an emitter's test. It leaves a
	// destination the time of the default webhook.timeout.
	maxReplayWait = 20 * time.Second
	exportBuffer  = 64 << 10
)

func checkAction(req apitype.ActionRequest) *problem {
	if n := len(req.IDs); n == 0 || n > replay.MaxIDs {
		return badRequest(fmt.Sprintf("ids: got %d, want 1 to %d", n, replay.MaxIDs)).notCommitted()
	}
	for i, id := range req.IDs {
		if id == "" || len(id) > maxIDBytes {
			return badRequest(fmt.Sprintf("ids[%d]: got %d bytes, want 1 to %d", i, len(id), maxIDBytes)).notCommitted()
		}
	}
	return checkReason(req.Reason, maxReason)
}

// replay sends dead letters again by id. Any node accepts the request, and deadletter.Service forwards it to the owners. A
// successful response does not mean that the events were delivered, because each id has a status of its own.
func (a deadLetterAPI) replay(r *http.Request, in body[apitype.ActionRequest]) (apitype.ActionResult, *problem) {
	req, prob := in.decode()
	prob = cmp.Or(prob, checkAction(req))
	action := actionOf(r, "dlq.replay", req.Reason, req.IDs...)
	if prob != nil {
		return apitype.ActionResult{}, a.reject(r.Context(), action, prob)
	}

	var warnings []string
	out, prob := a.resolve(r, action, func(ctx context.Context) (deadletter.Result, error) {
		// Compute the warnings first, because a successful replay closes the dead letters.
		warnings = a.lateLetters(req.IDs)
		return a.deps.DeadLetters.Replay(ctx, action, deadletter.ReplayOptions{
			Force:           req.Force,
			DryRun:          req.DryRun,
			IgnoreFilter:    req.IgnoreFilter,
			MayIgnoreFilter: func(channel string) error { return a.mayIgnoreFilter(r, channel) },
		})
	})
	out.Warnings = warnings
	return out, prob
}

// mayIgnoreFilter demands the role consumer, because the override chooses who reads an event.
func (a *backend) mayIgnoreFilter(r *http.Request, channel string) error {
	if !a.mayConsume(r, channel) {
		return fmt.Errorf("%w: ignore_filter requires the consumer role for channel %.128q", access.ErrForbidden, channel)
	}
	return nil
}

func (a deadLetterAPI) discard(r *http.Request, in body[apitype.ActionRequest]) (apitype.ActionResult, *problem) {
	req, prob := in.decode()
	prob = cmp.Or(prob, checkAction(req))
	switch {
	case prob != nil:
	case req.Reason == "":
		prob = badRequest("reason: required for a discard").notCommitted()
	case req.DryRun: // ignoring it would discard for real
		prob = badRequest("dry_run: not supported for a discard").notCommitted()
	case req.IgnoreFilter:
		prob = badRequest("ignore_filter: not supported for a discard").notCommitted()
	}

	action := actionOf(r, "dlq.discard", req.Reason, req.IDs...)
	if prob != nil {
		return apitype.ActionResult{}, a.reject(r.Context(), action, prob)
	}
	return a.resolve(r, action, func(ctx context.Context) (deadletter.Result, error) { return a.deps.DeadLetters.Discard(ctx, action) })
}

// resolve runs a replay or discard. It catches up first, because the operator may have the ids from another node.
func (a deadLetterAPI) resolve(r *http.Request, action audit.Action, do func(context.Context) (deadletter.Result, error)) (apitype.ActionResult, *problem) {
	timeout, _ := timeoutOf(r, maxReplayWait) // already validated by the guard
	ctx, cancel := context.WithTimeout(r.Context(), timeout)
	defer cancel()

	if prob := a.readIndex(ctx); prob != nil {
		return apitype.ActionResult{}, prob
	}

	// The caller must be an operator of every channel concerned. Only the state knows those, so this check follows the
	// catch-up.
	if prob := a.requireOperator(ctx, action, a.deps.DeadLetters.ChannelsOf(action.Targets)...); prob != nil {
		return apitype.ActionResult{}, prob
	}

	result, err := do(ctx)
	if errors.Is(err, access.ErrForbidden) {
		return apitype.ActionResult{}, notAllowed(err)
	}
	if err != nil {
		return apitype.ActionResult{}, a.actionProblem(err)
	}

	out := apitype.ActionResult{RequestID: r.Header.Get(requestHeader), Counts: map[string]int{}}
	for state, n := range result.Counts {
		out.Counts[string(state)] = n
	}
	if result.Intent != [16]byte{} {
		out.Intent = hex.EncodeToString(result.Intent[:])
	}
	for _, st := range result.Statuses {
		out.Results = append(out.Results, apitype.ActionStatus{ID: st.ID, Status: string(st.State), Detail: st.Detail})
	}
	return out, nil
}

// export streams the selected records of this node, or of all nodes, with their payloads byte for byte.
func (a deadLetterAPI) export(w http.ResponseWriter, r *http.Request) {
	s, prob := a.selectorOf(r)
	if prob != nil {
		prob.write(w)
		return
	}
	if s.Stuck() {
		badRequest("state: " + s.State + " events are still pending, so they have no records to export").write(w)
		return
	}

	if prob := a.auditExport(r); prob != nil {
		prob.write(w)
		return
	}

	w.Header().Set("Content-Type", "application/x-ndjson")
	w.Header().Set("Cache-Control", "no-store")

	// Send the headers now, because the first matching record may come after gigabytes of others.
	_ = http.NewResponseController(w).Flush()

	// Buffer the output, because each write releases the core.
	out := bufio.NewWriterSize(w, exportBuffer)
	records := recordWriter{to: out, calendar: s.Calendar}

	var n int
	var err error
	if isOn(r, "all_nodes") {
		n, err = a.exportFromOwners(r.Context(), records, s)
	} else {
		n, err = a.deps.Volume.Export(r.Context(), records, a.recordsOf(s))
	}
	if err == nil {
		err = out.Flush()
	}
	if err != nil {
		a.deps.Logger.Warn("export of dead letters ended early", "records", n, "error", err)
		panic(http.ErrAbortHandler) // the client must see that the export is incomplete
	}
}

// exportFromOwners writes the record of each selected dead letter, wherever it lies. It fails if an owner does not respond.
func (a deadLetterAPI) exportFromOwners(ctx context.Context, w io.Writer, s deadletter.Selector) (int, error) {
	q := deadletter.PageQuery{Selector: s, Limit: maxDeadLetters}
	total := 0
	for {
		page, more, err := a.deps.Catalog.Page(ctx, q)
		if err != nil {
			return total, err
		}

		byOwner := map[string][]string{}
		for _, d := range page {
			if d.StuckEvents == 0 { // the others are pending, and have no record
				byOwner[d.Owner] = append(byOwner[d.Owner], d.ID)
			}
			q.After.ChannelIndex, q.After.EmitterIndex, q.After.Seq = d.ChannelIndex, d.EmitterIndex, d.Seq
		}

		for _, owner := range slices.Sorted(maps.Keys(byOwner)) {
			n, err := a.deps.DeadLetters.Export(ctx, w, owner, s.Channel, byOwner[owner])
			total += n
			if err != nil {
				return total, err
			}
		}

		if !more {
			return total, nil
		}
	}
}

// recordsOf returns a predicate for the records that s selects. Like a listing, it consults the replicated state, so it
// leaves out records that are waiting to be removed.
func (a deadLetterAPI) recordsOf(s deadletter.Selector) func(*dlq.Record) bool {
	want := func(filter, value string) bool { return filter == "" || filter == value }
	matches := s.Matches()
	return func(rec *dlq.Record) bool {
		if !want(s.Channel, rec.Channel) || !want(s.Emitter, rec.Emitter) || !want(s.State, string(rec.State)) {
			return false
		}
		d, open := a.deps.Machine.DeadLetterOf(rec.EmitterRef, rec.Seq)
		return open && matches(&d, rec.Event.Type)
	}
}

// auditExport completes the record before the first byte is sent, because even a part of an export shows payloads.
func (a deadLetterAPI) auditExport(r *http.Request) *problem {
	ctx, cancel := a.requestContext(r)
	defer cancel()

	v := r.URL.Query()
	action := actionOf(r, "dlq.export", "", fmt.Sprintf("%.63s/%.63s", cmp.Or(v.Get("channel"), "*"), cmp.Or(v.Get("emitter"), "*")))
	return a.audited(ctx, action, "download started from node "+a.deps.NodeID, func() *problem { return nil })
}
