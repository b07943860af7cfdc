package api

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"penstock/event"
	"penstock/fsm"
	"penstock/internal/cores"
	"penstock/node/storage/logread"
)

// deadLetterAPI lists, exports, replays and discards dead letters.
type deadLetterAPI struct{ *backend }

const (
	// maxDeadLetters bounds one listing.
	maxDeadLetters = 1000
	// namedBytes limits the payload that one listing decompresses to find event ids.
	namedBytes = 64 << 20
)

type deadLetterAnswer struct {
	ID             string         `json:"id"`
	Channel        string         `json:"channel"`
	Emitter        string         `json:"emitter"`
	Position       event.Position `json:"position"`
	State          string         `json:"state"`
	Class          string         `json:"class"`
	Status         int            `json:"status,omitempty"`
	Attempts       uint32         `json:"attempts"`
	Reason         string         `json:"reason"`
	DeadLetteredAt string         `json:"dead_lettered_at,omitempty"`
	Owner          string         `json:"owner"`
	Epoch          uint64         `json:"epoch"`
	BatchID        string         `json:"compaction_id,omitempty"`
	Redeliveries   uint32         `json:"redeliveries"`
	MaxRetries     int            `json:"max_retries"`
	InReplay       bool           `json:"in_replay"`
	// Events is the size of a parked or retrying batch.
	Events int `json:"events,omitempty"`

	// Set in a lookup by id and with ?events=1, while the log still has the event.
	EventID     string `json:"event_id,omitempty"`
	EventSource string `json:"event_source,omitempty"`
	// Cause explains why the event was kept as poison. Set only in a lookup by id.
	Cause string `json:"cause,omitempty"`
	// Failures lists the failed attempts and replays, oldest first. Set only in a lookup by id.
	Failures []failureAnswer `json:"failures,omitempty"`
}

// failureAnswer is one failed attempt. Only consumers see Response, because it may quote the event.
type failureAnswer struct {
	At       string `json:"at"`
	Class    string `json:"class"`
	Status   int    `json:"status,omitempty"`
	Error    string `json:"error,omitempty"`
	Response string `json:"response,omitempty"`
}

// resolvedAnswer is a recently resolved dead letter. It shows how a replay with an unknown status ended.
type resolvedAnswer struct {
	ID         string         `json:"id"`
	Channel    string         `json:"channel,omitempty"`
	Emitter    string         `json:"emitter,omitempty"`
	Position   event.Position `json:"position"`
	State      string         `json:"state"` // replayed | discarded
	ResolvedAt string         `json:"resolved_at"`
}

func deadLetterOf(d fsm.DeadLetter) deadLetterAnswer {
	return deadLetterAnswer{
		ID: d.ID, Channel: d.Channel, Emitter: d.Emitter, Position: d.Position, State: d.State, Class: d.Class.String(),
		Status: int(d.Status), Attempts: d.Attempts, Reason: d.Reason, DeadLetteredAt: stampText(d.Stamp), Owner: d.Owner, Epoch: d.Epoch,
		BatchID: d.BatchID, Redeliveries: d.Redeliveries, MaxRetries: d.MaxRetries, InReplay: d.Claimed, Events: d.StuckEvents,
	}
}

// listDeadLetters lists dead letters from the replicated state, without payloads.
func (a deadLetterAPI) listDeadLetters(r *http.Request) (any, *problem) {
	ctx, cancel := a.requestContext(r)
	defer cancel()
	if prob := a.fresh(ctx, r); prob != nil {
		return nil, prob
	}
	q := r.URL.Query()
	query := fsm.LetterQuery{Channel: q.Get("channel"), Emitter: q.Get("emitter"), State: q.Get("state"), Limit: maxDeadLetters}
	if after := q.Get("after"); after != "" {
		c := &query.After
		if n, err := fmt.Sscanf(after, "%d.%d.%d", &c.ChannelIndex, &c.EmitterIndex, &c.Seq); n != 3 || err != nil {
			return nil, badRequest(fmt.Sprintf("after %.64q: want the value of next from the previous page", after))
		}
	}
	if prob := waitForCore(ctx); prob != nil {
		return nil, prob
	}
	page, next, more := a.deps.Machine.DeadLetterPage(query)
	out := []deadLetterAnswer{}
	for _, d := range page {
		out = append(out, deadLetterOf(d))
	}
	if isOn(r, "events") {
		a.nameEvents(ctx, page, out, namedBytes)
	}
	answer := map[string]any{"dead_letters": out, "truncated": more}
	if more {
		answer["next"] = fmt.Sprintf("%d.%d.%d", next.ChannelIndex, next.EmitterIndex, next.Seq)
	}
	return answer, nil
}

// nameEvents fills in event ids and sources until it has read left bytes of payload or ctx ends.
func (a deadLetterAPI) nameEvents(ctx context.Context, page []fsm.DeadLetter, out []deadLetterAnswer, left int) {
	opened := map[*logread.Request]bool{}
	for i, d := range page {
		if cores.Step(ctx) != nil {
			return
		}
		it, err := a.deps.Reader.At(d.ChannelIndex, d.Position)
		if err != nil {
			continue // the event is deleted or lost, but the rest of the list is still useful
		}
		if !opened[it.Request] {
			if it.Request.PayloadBytes() > left {
				continue
			}
			left -= it.Request.PayloadBytes()
			opened[it.Request] = true
		}
		if e, err := it.Request.Event(it.I); err == nil {
			out[i].EventID, out[i].EventSource = e.ID, e.Source
		}
	}
}

func (a deadLetterAPI) getDeadLetter(r *http.Request) (any, *problem) {
	ctx, cancel := a.requestContext(r)
	defer cancel()
	if prob := a.fresh(ctx, r); prob != nil {
		return nil, prob
	}
	switch l := a.deps.DeadLetters.Find(r.PathValue("id")); {
	case l.Open:
		return a.withEvent(r, l.Letter), nil
	case l.Closed:
		out := resolvedAnswer{ID: r.PathValue("id"), Position: l.Position, State: l.Result.String(), ResolvedAt: stampText(l.At)}
		if e, ok := a.deps.Machine.Emitter(l.EmitterRef); ok {
			out.Channel, out.Emitter = e.Channel, e.Emitter
		}
		return out, nil
	default:
		return nil, newProblem(http.StatusNotFound, kindNotFound, "no such dead letter",
			"the id is unknown, or the dead letter was resolved too long ago")
	}
}

// withEvent describes a dead letter with its failures and, if it is still readable, its event.
func (a deadLetterAPI) withEvent(r *http.Request, d fsm.DeadLetter) deadLetterAnswer {
	out := deadLetterOf(d)
	mayRead := a.mayConsume(r, d.Channel)
	for _, t := range a.deps.DeadLetters.Attempts(r.Context(), d) {
		f := failureAnswer{At: stampText(t.At.UnixNano()), Class: t.Class, Status: t.Status, Error: t.Error}
		if mayRead {
			f.Response = strings.ToValidUTF8(string(t.Response), "\uFFFD")
		}
		out.Failures = append(out.Failures, f)
	}
	ch, ok := a.deps.Machine.ChannelByIndex(d.ChannelIndex)
	f := found{channel: ch, pos: d.Position}
	if !ok || f.read(a.deps.Reader) != nil || !f.readable {
		return out
	}
	out.EventID, out.EventSource = f.event.ID, f.event.Source
	if f.poison {
		out.Cause = a.causeOfPoison(r, ch, f.event)
	}
	return out
}

// causeOfPoison validates a poison event again, because the log does not store the reason. Only consumers see
// details, because they may quote the data.
func (a deadLetterAPI) causeOfPoison(r *http.Request, ch fsm.ChannelInfo, e event.Event) string {
	v, err := a.deps.Ingest.Cause(r.Context(), ch, e)
	switch {
	case err != nil:
		return "not known: " + err.Error()
	case v == nil:
		return "the event is valid now, but violated an earlier version of the channel's spec"
	case v.Field == "type":
		return v.Reason
	case !a.mayConsume(r, ch.Name):
		return v.Field + ": does not satisfy the channel's spec; details require the role consumer"
	}
	return v.Field + ": " + v.Reason
}

func (a deadLetterAPI) mayConsume(r *http.Request, channel string) bool {
	return a.deps.Access.Allow(callerOf(r.Context()).Actor, consumes, channel) == nil
}

func stampText(ns int64) string {
	if ns == 0 {
		return ""
	}
	return time.Unix(0, ns).UTC().Format(time.RFC3339Nano)
}
