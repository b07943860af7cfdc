package api

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"time"

	"github.com/google/uuid"

	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/cores"
	"penstock/node/ingest/intake"
	"penstock/node/storage/retention"
)

// ingestAPI accepts events.
type ingestAPI struct {
	*backend
	admit *admission
}

// staleSpecRetries limits how often a request is validated again because the channel's spec changed.
const staleSpecRetries = 3

// ingestAnswer is the body of a successful ingest request.
type ingestAnswer struct {
	Index      uint64 `json:"index"`
	Accepted   uint32 `json:"accepted"`
	Duplicates uint32 `json:"duplicates"`
	Poisoned   uint32 `json:"poisoned"`
	// Conflicts counts the duplicates whose content differs from the original.
	Conflicts uint32        `json:"conflicts,omitempty"`
	Events    []eventAnswer `json:"events,omitempty"`
}

type eventAnswer struct {
	ID       string         `json:"id"`
	Source   string         `json:"source"`
	Position event.Position `json:"position"`
	// DuplicateOf is the position of the original, and Conflict means that the content differs. Deduplicated is
	// false for a server-generated id.
	DuplicateOf  *event.Position `json:"duplicate_of,omitempty"`
	Conflict     bool            `json:"conflict,omitempty"`
	Deduplicated bool            `json:"deduplicated"`
}

// ingest accepts all events of a request or none. It answers 200 only after an fsync on a majority (P1).
func (a ingestAPI) ingest(w http.ResponseWriter, r *http.Request) {
	if prob := a.charge(r.Context(), 0, 0); prob != nil { // spares parsing the body
		prob.write(w)
		return
	}
	held, ok := a.admit.enter(ActorOf(r))
	if !ok {
		a.overloaded().write(w)
		return
	}
	defer held.leave()
	cores.Exempt(r.Context())
	ctx, cancel := a.changeContext(r)
	defer cancel()
	answer, prob := a.accept(ctx, w, r, &held)
	if prob != nil {
		prob.write(w)
		return
	}
	if len(answer.Events) > 0 { // a large answer keeps its admission until the client has read it
		w = slowReaderGuard{w, a.admit.crowded}
	}
	writeJSON(w, answer)
}

func (a ingestAPI) overloaded() *problem {
	return newProblem(http.StatusTooManyRequests, kindOverloaded, "overloaded",
		fmt.Sprintf("this node has reached limits.in_flight (%d requests) or limits.in_flight_bytes (%d), or this caller its share",
			a.config().InFlight, a.config().InFlightBytes)).notCommitted()
}

// accept parses, validates and commits the events.
//
// Validation uses this node's copy of the spec, which may be out of date. The batch therefore carries the spec's
// version. If the state machine refuses it as stale, accept catches up and validates the events again.
func (a ingestAPI) accept(ctx context.Context, w http.ResponseWriter, r *http.Request, held *reservation) (*ingestAnswer, *problem) {
	offset, err := offsetOf(r)
	if err != nil {
		return nil, badRequest(err.Error()).notCommitted()
	}
	ch, prob := a.channel(ctx, r.PathValue("channel"))
	if prob != nil {
		return nil, prob
	}
	events, prob := a.receiveEvents(ctx, w, r, ch, offset, held)
	if prob != nil {
		return nil, prob
	}
	if len(events) == 0 {
		same, prob := a.sameOffset(ctx, ch.Name, offset)
		if prob != nil {
			return nil, prob
		}
		if same {
			index, _ := a.deps.Machine.Applied()
			return &ingestAnswer{Index: index}, nil
		}
	}
	for range staleSpecRetries {
		checked, poison, prob := a.validate(ctx, ch, events, intake.FollowSpec)
		if prob != nil {
			return nil, prob
		}
		result, prob := a.commit(ctx, ch, offset, checked, poison)
		if prob != nil {
			return nil, prob
		}
		if result.Status != command.StaleSpec {
			return a.answer(r, result, checked)
		}
		derived := len(ch.Spec.IDFrom) > 0
		if ch, prob = a.latestChannel(ctx, ch.Name); prob != nil {
			return nil, prob
		}
		if derived != (len(ch.Spec.IDFrom) > 0) {
			break // the parser has already decided whether the ids come from Idempotency-Key
		}
	}
	return nil, channelChanging()
}

// receiveEvents parses the body, and charges its events to the node's memory limit and the caller's quota.
func (a ingestAPI) receiveEvents(
	ctx context.Context, w http.ResponseWriter, r *http.Request, ch fsm.ChannelInfo, offset *event.Offset, held *reservation,
) ([]event.Event, *problem) {
	events, prob := a.parse(ctx, w, r, ch, held)
	if prob != nil {
		cores.Wasted(ctx)
		a.deps.Access.Charge(callerOf(ctx).Actor, 1, held.bodyBytes())
		a.metrics.events.WithLabelValues("rejected").Inc()
		return nil, prob
	}
	size := bytesOf(events)
	charged := max(size, held.bodyBytes())
	if held.bytes > bufferRatio*size+bufferExtra {
		cores.Wasted(ctx)
		dropPadding(events)
		held.body.release()
	}
	if !held.resize(size) {
		a.metrics.events.WithLabelValues("rejected").Add(float64(len(events)))
		return nil, a.overloaded()
	}
	if prob := a.admitEvents(ctx, offset, events, charged); prob != nil {
		a.metrics.events.WithLabelValues("rejected").Add(float64(len(events)))
		return nil, prob
	}
	return events, nil
}

func channelChanging() *problem {
	return newProblem(http.StatusServiceUnavailable, kindNotCommitted, "channel changing",
		"the channel's spec changed during the request").notCommitted()
}

// validate checks that the events fit the channel's spec, and that there is room for them.
func (a ingestAPI) validate(ctx context.Context, ch fsm.ChannelInfo, events []event.Event, policy intake.Policy) (checked []event.Event, poison []bool, prob *problem) {
	checked, poison, err := a.intake.Check(ctx, ch, events, policy)
	if err != nil {
		prob = checkProblem(err)
	} else {
		prob = a.checkCapacity(ch)
	}
	if prob != nil {
		a.metrics.events.WithLabelValues("rejected").Add(float64(len(events)))
	}
	return checked, poison, prob
}

// bytesOf estimates the memory of the events, attributes included.
func bytesOf(events []event.Event) (n int64) {
	for i := range events {
		n += int64(events[i].StructuredSize())
	}
	return n
}

// dropPadding copies the events' data out of a body that is mostly white space. The data would otherwise keep the whole
// body in memory, uncounted.
func dropPadding(events []event.Event) {
	for i := range events {
		events[i].Data = bytes.Clone(events[i].Data)
	}
}

// parse reads the body. It fails on a drain, on a slow upload, and when memory or CPU time runs out.
func (a ingestAPI) parse(ctx context.Context, w http.ResponseWriter, r *http.Request, ch fsm.ChannelInfo, held *reservation) ([]event.Event, *problem) {
	events, err := event.ParseHTTP(r.Header, countedBody{r.Body, ctx, held}, a.config().Limits, event.Defaults{
		Source: ch.Spec.Source, Type: ch.Spec.Type, Time: time.Now(), IDFromData: len(ch.Spec.IDFrom) > 0,
	}, newID)
	if err != nil {
		return nil, a.uploadProblem(w, err)
	}
	return events, nil
}

// uploadProblem converts an error from reading a body. It closes the connection instead of reading the rest.
func (a ingestAPI) uploadProblem(w http.ResponseWriter, err error) *problem {
	w.Header().Set("Connection", "close")
	switch {
	case a.drain.draining() && errors.Is(err, os.ErrDeadlineExceeded):
		return newProblem(http.StatusServiceUnavailable, kindShuttingDown, "shutting down",
			"the shutdown interrupted the upload").notCommitted()
	case errors.Is(err, errNoRoom):
		return a.overloaded()
	case isBusy(err):
		return busy(err)
	}
	return eventProblem(err)
}

func newID() string { return uuid.Must(uuid.NewV7()).String() }

func (a ingestAPI) commit(ctx context.Context, ch fsm.ChannelInfo, offset *event.Offset, events []event.Event, poison []bool) (command.RequestResult, *problem) {
	var none command.RequestResult
	key, ok := a.deps.Machine.HashKey()
	if !ok {
		return none, newProblem(http.StatusServiceUnavailable, kindNoLeader, "not ready",
			"the cluster has not been initialized yet").notCommitted()
	}
	// Append the batch to the command's header, to avoid copying megabytes of payload.
	propose, err := event.EncodeRequest(command.EncodeRequest(nil), event.RequestHeader{ChannelIndex: ch.Index, SpecVersion: ch.Version, Offset: offset}, key, events, poison)
	if err != nil {
		return none, eventProblem(err)
	}
	answer, err := a.propose(ctx, propose)
	if err != nil {
		return none, a.proposeProblem(err, len(events))
	}
	result, err := command.DecodeRequestResult(answer)
	if err != nil {
		return none, a.unknown(fmt.Errorf("answer of the state machine: %w", err), len(events))
	}
	return result, nil
}

func (a ingestAPI) answer(r *http.Request, result command.RequestResult, events []event.Event) (*ingestAnswer, *problem) {
	switch result.Status {
	case command.OK:
	case command.NoSuchChannel:
		return nil, newProblem(http.StatusNotFound, kindNoSuchChannel, "no such channel",
			"the channel was deleted during the request").notCommitted()
	case command.StaleEpoch:
		return nil, newProblem(http.StatusConflict, kindConflict, "offset belongs to a source",
			"one of the channel's sources has this name, and only that source may move its offsets").notCommitted()
	case command.TooMany:
		return nil, newProblem(http.StatusConflict, kindConflict, "too many source offsets",
			"the channel cannot store an offset for another source and partition").notCommitted()
	case command.DedupFull:
		ch, _ := a.deps.Machine.Channel(r.PathValue("channel"))
		return nil, newProblem(http.StatusTooManyRequests, kindOverloaded, "dedup window full",
			fullDetail(ch)).notCommitted().retryAfter(5 * time.Second)
	default:
		return nil, newProblem(http.StatusInternalServerError, kindInternal, "request refused", fmt.Sprint(result.Status)).notCommitted()
	}
	a.metrics.events.WithLabelValues("accepted").Add(float64(result.Accepted))
	a.metrics.events.WithLabelValues("duplicate").Add(float64(result.Duplicates))
	a.metrics.events.WithLabelValues("poisoned").Add(float64(result.Poisoned))
	out := &ingestAnswer{Index: result.Index, Accepted: result.Accepted, Duplicates: result.Duplicates, Poisoned: result.Poisoned}
	for _, d := range result.Dups {
		if d.Conflict {
			out.Conflicts++
		}
	}
	if isOn(r, "detail") {
		out.Events = detail(result, events)
	}
	return out, nil
}

func detail(result command.RequestResult, events []event.Event) []eventAnswer {
	out := make([]eventAnswer, len(events))
	for i, e := range events {
		out[i] = eventAnswer{
			ID: e.ID, Source: e.Source, Deduplicated: !e.ServerID,
			Position: event.Position{Index: result.Index, Ordinal: result.FirstOrdinal + uint32(i)},
		}
	}
	for _, d := range result.Dups {
		i := int(d.Ordinal - result.FirstOrdinal)
		if i >= len(out) {
			continue
		}
		// A duplicate has no position of its own, so report the original's.
		out[i].Position, out[i].DuplicateOf, out[i].Conflict = d.Of, &d.Of, d.Conflict
	}
	return out
}

// checkCapacity refuses events while an emitter's backlog exceeds retention.max_unresolved (P8). It uses the
// applied state, so requests in flight can overshoot the limit.
//
// It also refuses events when the disk or the log is nearly full, to leave room for outcomes and Raft's entries.
func (a ingestAPI) checkCapacity(ch fsm.ChannelInfo) *problem {
	stats, full := a.deps.Log.Stats(), ""
	switch {
	case stats.LowWater:
		full = "the log's file system is below its low-water mark"
	case stats.MaxBytes > 0 && stats.RetainedBytes >= stats.MaxBytes:
		full = fmt.Sprintf("the log has reached wal.max_bytes (%d bytes)", stats.MaxBytes)
	}
	if full != "" {
		return newProblem(http.StatusInsufficientStorage, kindStorageFull, "storage full",
			full+"; deliveries continue and will free space").notCommitted().retryAfter(5 * time.Second)
	}
	if retention.WaivesBacklogLimit(&ch.Spec, stats) {
		return nil
	}
	most := ch.Spec.Retention.BacklogLimit(stats.MaxBytes)
	if ch.Spec.GivesUpBacklog() {
		most += most / 8 // lets the owner dead-letter the excess first if the destination is failing
	}
	for _, e := range ch.Spec.Emitters {
		info, ok := a.deps.Machine.EmitterNamed(ch.Index, e.Name)
		if ok && info.UnresolvedBytes > most {
			return newProblem(http.StatusTooManyRequests, kindOverloaded, "too much undelivered",
				fmt.Sprintf("emitter %s has more than retention.max_unresolved (%d bytes) undelivered", e.Name, most)).notCommitted().retryAfter(5 * time.Second)
		}
	}
	return nil
}

// offsetOf parses ?source=S&partition=P&offset=POSITION:RECORD[:closed]. It returns nil if there is no offset.
func offsetOf(r *http.Request) (*event.Offset, error) {
	q := r.URL.Query()
	if !q.Has("offset") {
		if q.Has("source") || q.Has("partition") {
			return nil, errors.New("source and partition require offset=POSITION:RECORD[:closed]")
		}
		return nil, nil
	}
	source, partition := q.Get("source"), q.Get("partition")
	if source == "" || len(source) > maxSourceBytes || len(partition) > maxSourceBytes {
		return nil, fmt.Errorf("offset needs source (1 to %d bytes) and partition (0 to %d bytes)", maxSourceBytes, maxSourceBytes)
	}
	o, err := event.ParseSourceOffset(q.Get("offset"))
	if err != nil {
		return nil, err
	}
	return &event.Offset{Source: source, Partition: partition, SourceOffset: o}, nil
}

// maxSourceBytes bounds the name of a source and of a partition.
const maxSourceBytes = 256

// sameOffset reports whether committing o, which may be nil, would change nothing. Offsets never decrease.
func (a ingestAPI) sameOffset(ctx context.Context, channel string, o *event.Offset) (bool, *problem) {
	if o == nil {
		return true, nil
	}
	stands := func() bool {
		have, ok := a.deps.Machine.Offset(channel, o.Source, o.Partition)
		return ok && have.Merge(o.SourceOffset) == have
	}
	if !stands() {
		return false, nil
	}
	if _, prob := a.latestChannel(ctx, channel); prob != nil { // the channel may have been deleted
		return false, prob
	}
	return stands(), nil
}
