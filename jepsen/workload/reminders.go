package workload

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"path/filepath"
	"sync"
	"time"

	"penstock/jepsen/client"
	"penstock/jepsen/history"
)

// Reminders is a channel whose events say when they are due, and RemindersHook is its only emitter.
const (
	Reminders     = "reminders"
	RemindersHook = "reminders-hook"
)

const (
	// reminderCount is small enough that the jobs of the reminders do not push other jobs out of the cluster's list.
	reminderCount = 24

	// A reminder is due between shortestDelay and twice that after it is first sent.
	shortestDelay = 20 * time.Second

	// distantDelay is that of a reminder that is never due during a run.
	distantDelay = 29 * 24 * time.Hour

	reminderSource = "/jepsen/reminders"

	pollInterval = time.Second
)

// RemindersSpec returns the spec of the channel [Reminders]. Each reminder has its name as its type, so that a selector
// can pick it alone. An event of any other type is poison.
func RemindersSpec(base string) map[string]string {
	const spec = `{
		"semantics": "at-least-once", "order": "none", "types": %[3]s, "on_invalid": "poison",
		"dedup": {"window": "24h"}, "retention": {"keep": "1h"},
		"emitters": [{"name": %[1]q, "kind": "webhook", "deliver_at": "data.at", "webhook": {"url": "%[2]s/d/%[1]s"}}]
	}`

	var names []string
	for n := range reminderCount + 1 {
		names = append(names, reminderName(n))
	}
	types, _ := json.Marshal(names) // Strings cannot fail.

	return map[string]string{Reminders: fmt.Sprintf(spec, RemindersHook, base, types)}
}

// reminderName returns the id of a reminder. The distant one has the number reminderCount.
func reminderName(n int) string { return fmt.Sprint("reminder-", n) }

// reminderStories lists what can happen to a reminder before it is due. The reminders of a run take turns.
var reminderStories = []struct {
	poison bool
	act    func(*reminder, context.Context)
}{
	{act: func(*reminder, context.Context) {}},
	{act: (*reminder).cancel},
	{act: func(r *reminder, ctx context.Context) { r.cancelAsProducer(ctx) }},
	{act: func(r *reminder, ctx context.Context) { r.waitAnyTime(ctx); r.cancelAsProducer(ctx) }},
	{act: func(r *reminder, ctx context.Context) { r.waitUntilNearlyDue(ctx); r.cancelAsProducer(ctx) }},
	{act: (*reminder).cancelBySelector},
	{act: (*reminder).sendNow},
	{act: func(r *reminder, ctx context.Context) { r.cancel(ctx); r.replayByPosition(ctx) }},
	{act: func(r *reminder, ctx context.Context) { r.sendNow(ctx); r.replayByPosition(ctx) }},
	{act: (*reminder).replayPoison, poison: true},
}

// RunReminders spreads reminders over the given time, and cancels, sends or replays most of them while they wait. It
// starts no reminder after stop, and retries no request after last. It returns when nothing is pending any more.
//
// If distant is set, the channel begins with an event that is due in weeks. It stays the oldest pending event until all
// other reminders have had their turn, and its producer cancels it only then.
func RunReminders(stop, last context.Context, env *Env, over time.Duration, distant bool) error {
	out, err := history.Create[history.Op](filepath.Join(env.Dir, "reminders.jsonl"))
	if err != nil {
		return err
	}

	newReminder := func(n int) *reminder {
		name := reminderName(n)
		return &reminder{recorder: &recorder{env: env, name: name, out: out, random: env.random(name)}}
	}

	oldest := newReminder(reminderCount)
	oldestIsPending := distant && oldest.schedule(last, distantDelay, false)

	var running sync.WaitGroup
	for n := 0; n < reminderCount && stop.Err() == nil; n++ {
		r := newReminder(n)
		story := reminderStories[n%len(reminderStories)]
		delay := shortestDelay + time.Duration(r.random.Int64N(int64(shortestDelay)))
		running.Go(func() {
			if r.schedule(last, delay, story.poison) {
				story.act(r, last)
			}
		})
		pause(stop, over/reminderCount)
	}
	running.Wait()

	if oldestIsPending {
		<-stop.Done()
		oldest.cancelAsProducer(last)
	}

	awaitEmpty(env, Reminders)
	return out.Close()
}

// reminder is one delayed event. It is also a client of its own, whose name is the event's id.
type reminder struct {
	*recorder
	due      time.Time
	position string // as acknowledged
}

// schedule sends the event until it is acknowledged, and reports whether it was.
func (r *reminder) schedule(ctx context.Context, delay time.Duration, poison bool) bool {
	r.due = time.Now().Add(delay)
	op := history.Op{
		F:       history.Schedule,
		Channel: Reminders,
		Traits:  []history.Trait{{Invalid: poison}},
		Due:     r.env.Clock.Now() + int64(delay),
	}

	eventType := r.name
	if poison {
		eventType = "unknown"
	}
	body := fmt.Appendf(nil, `[{"specversion":"1.0","id":%q,"source":%q,"type":%q,"data":{"at":%q}}]`,
		r.name, reminderSource, eventType, r.due.Format(time.RFC3339Nano))

	for ctx.Err() == nil {
		node := r.node(nil, true)
		end := r.env.beginRequest()
		response := send(ctx, r.recorder, node, r.invoke(op), nil, body, 1)
		end()

		var result client.IngestResponse
		if response.Outcome == client.Done && json.Unmarshal(response.Body, &result) == nil {
			r.position = cmp.Or(result.Events[0].DuplicateOf, result.Events[0].Position)
			return true
		}
		pause(ctx, pollInterval)
	}
	r.env.gaveUp(r.name)
	return false
}

// waitAnyTime waits for a random part of the delay.
func (r *reminder) waitAnyTime(ctx context.Context) {
	pause(ctx, time.Duration(r.random.Float64()*float64(time.Until(r.due))))
}

// waitUntilNearlyDue waits until about the last moment at which the event can be cancelled.
func (r *reminder) waitUntilNearlyDue(ctx context.Context) {
	lead := 2*time.Second + time.Duration(r.random.Int64N(int64(2*time.Second)))
	pause(ctx, time.Until(r.due)-lead)
}

// cancelAsProducer cancels the event by its source and id, and repeats the request until it gets a status.
func (r *reminder) cancelAsProducer(ctx context.Context) {
	request := map[string]any{"source": reminderSource, "id": r.name}

	for ; ctx.Err() == nil; pause(ctx, pollInterval) {
		end := r.env.beginRequest()
		op := r.invoke(history.Op{F: history.Cancel, Channel: Reminders})

		var result struct{ Emitters []struct{ Status string } }
		response := r.post(ctx, "/v1/channels/"+Reminders+"/cancel", request, &result)
		hasStatus := response.Outcome == client.Done && len(result.Emitters) == 1

		switch {
		case hasStatus && result.Emitters[0].Status == "cancelled":
		case hasStatus && result.Emitters[0].Status == history.NotPending:
			response.Outcome = client.NotDone
			response.Problem = history.NotPending
		default:
			// Neither an error nor too_late rules out that the event is cancelled.
			response.Outcome = client.Unknown
		}
		r.complete(op, response)
		end()

		if hasStatus {
			return
		}
	}
}

// cancel cancels the event as an operator, by the id under which it is listed.
func (r *reminder) cancel(ctx context.Context) {
	id, ok := r.find(ctx, r.delayedID)
	if !ok {
		return
	}

	var result struct{ Status string }
	request := map[string]any{"reason": "the booking was cancelled"}
	r.act(ctx, history.Cancel, "/v1/delayed/"+id+"/cancel", request, &result, func() bool {
		return result.Status == "cancelled"
	})
}

// cancelBySelector cancels all events of a type, which only this event has.
func (r *reminder) cancelBySelector(ctx context.Context) {
	r.waitAnyTime(ctx)

	var result struct{ Cancelled int }
	path := "/v1/emitters/" + Reminders + "/" + RemindersHook + "/delayed/cancel"
	request := map[string]any{"type": r.name, "reason": "a load test"}
	r.act(ctx, history.Cancel, path, request, &result, func() bool { return result.Cancelled == 1 })
}

func (r *reminder) sendNow(ctx context.Context) {
	id, ok := r.find(ctx, r.delayedID)
	if !ok {
		return
	}

	var result struct{ Status string }
	r.act(ctx, history.SendNow, "/v1/delayed/"+id+"/send", map[string]any{}, &result, func() bool {
		return result.Status == "delivered"
	})
}

func (r *reminder) replayPoison(ctx context.Context) {
	id, ok := r.find(ctx, r.poisonID)
	if !ok {
		return
	}

	var result struct{ Counts map[string]int }
	request := map[string]any{"ids": []string{id}, "force": true}
	r.act(ctx, history.ReplayPoison, "/v1/dlq/replay", request, &result, func() bool {
		return result.Counts["delivered"] == 1
	})
}

// find waits for a while, and then calls lookUp until it returns an id. It gives up when the event is due.
func (r *reminder) find(ctx context.Context, lookUp func(context.Context) string) (id string, ok bool) {
	r.waitAnyTime(ctx)

	for ; ctx.Err() == nil && time.Now().Before(r.due); pause(ctx, pollInterval) {
		if id := lookUp(ctx); id != "" {
			return id, true
		}
	}
	return "", false
}

// delayedID returns the event's id in the list of delayed events, or "". All reminders fit on one page.
func (r *reminder) delayedID(ctx context.Context) string {
	var page struct {
		Events []struct{ ID, Position string }
	}
	_ = r.node(nil, true).GetJSON(ctx, "/v1/channels/"+Reminders+"/delayed", nil, &page) // After an error, find asks again.
	for _, event := range page.Events {
		if event.Position == r.position {
			return event.ID
		}
	}
	return ""
}

// poisonID returns the event's id in the list of poison, or "".
func (r *reminder) poisonID(ctx context.Context) string {
	query := url.Values{"channel": {Reminders}, "state": {"poison"}}
	listed, _ := r.node(nil, true).AllDeadLetters(ctx, query) // After an error, find asks again.
	for _, entry := range listed {
		if entry.Position == r.position {
			return entry.ID
		}
	}
	return ""
}

// act records one request about the event, and decodes its response into result. The outcome is unknown unless confirmed
// accepts that result.
func (r *reminder) act(ctx context.Context, function, path string, request map[string]any, result any, confirmed func() bool) {
	defer r.env.beginRequest()()
	op := r.invoke(history.Op{F: function, Channel: Reminders})

	response := r.post(ctx, path, request, result)
	unconfirmed := response.Outcome == client.Done && !confirmed()

	// A cancellation that ends with a 503 may be committed all the same.
	interrupted := function == history.Cancel && response.Status == http.StatusServiceUnavailable
	if unconfirmed || interrupted {
		response.Outcome = client.Unknown
	}
	r.complete(op, response)
}

// replayByPosition starts a job for the event alone. The replay is confirmed once the job counts the event as delivered.
func (r *reminder) replayByPosition(ctx context.Context) {
	// Give the owner time to commit the outcome of an early attempt, because a pending event cannot be replayed.
	pause(ctx, pollInterval)

	op := r.invoke(history.Op{F: history.ReplayDelayed, Channel: Reminders})
	request := map[string]any{"kind": "delivered", "channel": Reminders, "emitter": RemindersHook, "position": r.position}

	var job history.Job
	end := r.env.beginRequest()
	response := r.post(ctx, "/v1/jobs", request, &job)
	end()

	for response.Outcome == client.Done && job.State == "running" && ctx.Err() == nil {
		pause(ctx, pollInterval)
		_ = r.node(nil, true).GetJSON(ctx, "/v1/jobs/"+job.ID, nil, &job) // After an error, the next round asks again.
	}
	if response.Outcome == client.Done && job.Delivered != 1 {
		response.Outcome = client.Unknown
	}
	r.complete(op, response)
}

// post sends one request to any node. If the response cannot be decoded, the outcome is unknown.
func (r *reminder) post(ctx context.Context, path string, request map[string]any, result any) client.Response {
	body, _ := json.Marshal(request) // Its types cannot fail.
	response := r.node(nil, true).Do(ctx, http.MethodPost, path, nil, "application/json", body)
	if response.Outcome == client.Done && json.Unmarshal(response.Body, result) != nil {
		response.Outcome = client.Unknown
	}
	return response
}
