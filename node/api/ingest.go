package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strconv"
	"time"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/node/diagnose"
	"penstock/node/ingest"
	"penstock/node/ingest/intake"
)

// ingestAPI reads the requests of producers, and hands their events to ingest.Service.
type ingestAPI struct {
	*backend
	diagnosis *diagnose.Service
	ingester  *ingest.Service
}

// ingest accepts all events of a request or none. It returns 200 only after an fsync on a majority (P1), because the
// response is built from the result of applying the request's log entry, and the leader applies an entry only once it is
// durable there (see cluster/fsm.go). Nothing is queued in this node's memory to be committed after the response.
func (a ingestAPI) ingest(w http.ResponseWriter, r *http.Request) {
	a.nameLeader(w.Header())

	// Enter before reading the body, so that a full node or an exhausted quota costs no parsing.
	request, err := a.ingester.Enter(r.Context(), ingest.Producer{Actor: callerOf(r.Context()).Actor, Access: a.access})
	if err != nil {
		a.ingestProblem(err).write(w)
		return
	}
	defer request.Leave()

	// This context ends with the request's timeout, but not when the client disconnects.
	ctx, cancel := a.changeContext(r)
	defer cancel()

	response, prob := a.accept(ctx, w, r, &request)
	if prob != nil {
		prob.write(w)
		return
	}

	// A response that lists events can be large, so the request stays admitted while it is written. slowReaderGuard keeps
	// a client that doesn't read from holding that capacity while other producers need it.
	if len(response.Events) > 0 || response.Conflicts > 0 {
		writeJSON(&slowReaderGuard{ResponseWriter: w, needed: a.ingester.Producers.Crowded}, response)
		return
	}

	setJSONHeaders(w)
	_, _ = w.Write(encodeCounts(response))
}

// encodeCounts gives the same text as writeJSON for a result without events and conflicts, at a fraction of the cost.
func encodeCounts(r *apitype.SendResult) []byte {
	b := strconv.AppendUint(append(make([]byte, 0, 80), `{"index":`...), r.Index, 10)
	b = strconv.AppendInt(append(b, `,"accepted":`...), int64(r.Accepted), 10)
	b = strconv.AppendInt(append(b, `,"duplicates":`...), int64(r.Duplicates), 10)
	b = strconv.AppendInt(append(b, `,"poisoned":`...), int64(r.Poisoned), 10)
	if !r.First.IsZero() {
		b = append(b, `,"first":"`+r.First.String()+`"`...)
	}
	return append(b, "}\n"...)
}

// accept parses and commits the events.
func (a ingestAPI) accept(ctx context.Context, w http.ResponseWriter, r *http.Request, request *ingest.Request) (*apitype.SendResult, *problem) {
	progress, err := progressOf(r)
	if err != nil {
		return nil, badRequest(err.Error()).notCommitted()
	}

	ch, prob := a.receivingChannel(ctx, r.PathValue("channel"))
	if prob != nil {
		return nil, prob
	}

	upload, err := event.ReadHTTP(r.Header, request.Body(ctx, r.Body), a.ingester.Limits(), intake.Defaults(&ch.Spec, time.Time{}))
	if err != nil {
		request.RejectBody(ctx)
		return nil, a.uploadProblem(w, err)
	}

	// Decide this now, because using upload after the commit would keep its body in memory until then.
	mayShorten := upload.HasCloudEvents() && isOn(r, "detail") && prefersMinimal(r.Header)

	receipt, err := request.Accept(ctx, ch, progress, func(defaults event.Defaults) ([]event.Event, error) {
		events, err := upload.Parse(defaults, ingest.NewID)

		// Add the trace context now, so that its copies are charged to the request.
		event.AddTrace(events, event.TraceOfHeader(r.Header))
		return events, err
	})
	if _, rejected := errors.AsType[*ingest.Error](err); rejected {
		return nil, a.ingestProblem(err)
	}
	if err != nil {
		return nil, a.uploadProblem(w, err)
	}

	if mayShorten && allNewAndValid(receipt) {
		return minimalResponse(receipt), nil
	}

	response := responseOfReceipt(r, receipt)
	response.Conflicting = listConflicts(receipt)
	a.noteReusedIDs(r, &ch.Spec, response)
	return response, nil
}

// receivingChannel looks up the channel of a producer's request, unless the cluster is held. It catches up before it rejects the
// request, so that no node does that after the channel was created or the cluster resumed.
func (a ingestAPI) receivingChannel(ctx context.Context, name string) (fsm.ChannelInfo, *problem) {
	if !a.machine.Held() {
		if ch, ok := a.machine.Channel(name); ok {
			return ch, nil
		}
	}

	if prob := a.readIndex(ctx); prob != nil {
		return fsm.ChannelInfo{}, prob
	}
	if a.machine.Held() {
		return fsm.ChannelInfo{}, a.ingestProblem(ingest.ErrHeld)
	}
	return a.localChannel(name)
}

// uploadProblem is readProblem for a body that a drain may interrupt.
func (a ingestAPI) uploadProblem(w http.ResponseWriter, err error) *problem {
	if a.drain.draining() && errors.Is(err, os.ErrDeadlineExceeded) {
		w.Header().Set("Connection", "close")
		return newProblem(http.StatusServiceUnavailable, apitype.KindShuttingDown, "shutting down",
			"the shutdown interrupted the upload").notCommitted()
	}
	return a.readProblem(w, err)
}

// readProblem converts an error from reading a body. It closes the connection instead of reading the rest.
func (a ingestAPI) readProblem(w http.ResponseWriter, err error) *problem {
	w.Header().Set("Connection", "close")
	switch {
	case errors.Is(err, ingest.ErrNoCapacity):
		return a.ingestProblem(a.ingester.NoCapacityError())
	case isBusy(err):
		return busy(err)
	}
	return eventProblem(err)
}

func responseOfReceipt(r *http.Request, result ingest.Receipt) *apitype.SendResult {
	out := &apitype.SendResult{
		Index:      result.Index,
		Accepted:   int(result.Accepted),
		Duplicates: int(result.Duplicates),
		Poisoned:   int(result.Poisoned),
		Conflicts:  result.Conflicts(),
	}
	if isOn(r, "detail") {
		out.Events = detail(result)
	}
	return out
}

// maxListedConflicts bounds a list that the producer has not asked for. With ?detail=1, every conflict is marked.
const maxListedConflicts = 1000

func listConflicts(receipt ingest.Receipt) []apitype.ConflictingEvent {
	all := slices.DeleteFunc(slices.Concat(receipt.Dups, receipt.Kept), func(d command.Dup) bool { return !d.Conflict })
	slices.SortFunc(all, func(a, b command.Dup) int { return cmp.Compare(a.Ordinal, b.Ordinal) })

	var conflicts []apitype.ConflictingEvent
	for _, d := range all[:min(len(all), maxListedConflicts)] {
		ordinal := int(d.Ordinal - receipt.FirstOrdinal)
		e := &receipt.Events[ordinal]

		conflict := apitype.ConflictingEvent{Ordinal: ordinal, ID: e.ID, DuplicateOf: apitype.Position(d.Of)}
		if reused, kept := e.Extension(event.ExtensionConflict); kept {
			conflict.ID, conflict.KeptAs = reused, e.ID
		}
		conflicts = append(conflicts, conflict)
	}
	return conflicts
}

// detail converts a receipt to the per-event results of an ingest response.
func detail(result ingest.Receipt) []apitype.SentEvent {
	out := make([]apitype.SentEvent, len(result.Events))
	for i, e := range result.Events {
		out[i] = apitype.SentEvent{
			ID:           e.ID,
			Source:       e.Source,
			Deduplicated: !e.ServerID,
			Poisoned:     result.Poison != nil && result.Poison[i],
			Position:     apitype.Position{Index: result.Index, Ordinal: result.FirstOrdinal + uint32(i)},
		}
	}

	for _, d := range result.Dups {
		i := int(d.Ordinal - result.FirstOrdinal)
		if i >= len(out) {
			continue
		}

		// A duplicate has no position of its own, so report the original's.
		original := apitype.Position(d.Of)
		out[i].Position = original
		out[i].DuplicateOf = &original
		out[i].Conflict = d.Conflict
	}

	for _, d := range result.Kept {
		original := apitype.Position(d.Of)
		i := d.Ordinal - result.FirstOrdinal
		out[i].DuplicateOf, out[i].Conflict = &original, true
	}
	return out
}

// progressOf parses the request's offset, and the header that says where the request begins.
func progressOf(r *http.Request) (ingest.Progress, error) {
	offset, err := offsetOf(r)
	header := r.Header.Get(apitype.PreviousOffsetHeader)
	if err != nil || header == "" {
		return ingest.Progress{Offset: offset}, err
	}

	previous, err := event.ParseSourceOffset(header)
	switch {
	case err != nil:
		return ingest.Progress{}, fmt.Errorf("%s: %w", apitype.PreviousOffsetHeader, err)
	case offset == nil:
		return ingest.Progress{}, fmt.Errorf("%s requires offset=POSITION:RECORD[:closed]", apitype.PreviousOffsetHeader)
	case previous.IsAheadOf(offset.SourceOffset):
		return ingest.Progress{}, fmt.Errorf("%s: got %s, want at most the offset %s", apitype.PreviousOffsetHeader, previous, offset.SourceOffset)
	}
	return ingest.Progress{Offset: offset, Previous: &previous}, nil
}

// offsetOf parses ?source=S&partition=P&offset=POSITION:RECORD[:closed]. It returns nil if there is no offset.
func offsetOf(r *http.Request) (*event.Offset, error) {
	q := queryOf(r)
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
