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

	pollInterval = time.Second
)

// RemindersSpec returns the spec of the channel [Reminders]. An event of any type but "reminder" is poison.
func RemindersSpec(base string) map[string]string {
	const spec = `{
		"semantics": "at-least-once", "order": "none", "types": ["reminder"], "on_invalid": "poison",
		"dedup": {"window": "24h"}, "retention": {"keep": "1h"},
		"emitters": [{"name": %[1]q, "kind": "webhook", "deliver_at": "data.at", "webhook": {"url": "%[2]s/d/%[1]s"}}]
	}`
	return map[string]string{Reminders: fmt.Sprintf(spec, RemindersHook, base)}
}

// reminderStories lists what can happen to a reminder before it is due. The reminders of a run take turns.
var reminderStories = []struct {
	poison bool
	act    func(*reminder, context.Context)
}{
	{act: func(*reminder, context.Context) {}},
	{act: (*reminder).cancel},
	{act: (*reminder).sendNow},
	{act: func(r *reminder, ctx context.Context) { r.cancel(ctx); r.replayByPosition(ctx) }},
	{act: func(r *reminder, ctx context.Context) { r.sendNow(ctx); r.replayByPosition(ctx) }},
	{act: (*reminder).replayPoison, poison: true},
}

// RunReminders spreads reminders over the given time, and cancels, sends or replays most of them while they wait. It
// starts no reminder after stop, and retries no request after last. It returns when nothing is pending any more.
func RunReminders(stop, last context.Context, env *Env, over time.Duration) error {
	out, err := history.Create[history.Op](filepath.Join(env.Dir, "reminders.jsonl"))
	if err != nil {
		return err
	}

	var running sync.WaitGroup
	for n := 0; n < reminderCount && stop.Err() == nil; n++ {
		name := fmt.Sprint("reminder-", n)
		story := reminderStories[n%len(reminderStories)]
		r := &reminder{recorder: &recorder{env: env, name: name, out: out, random: env.random(name)}}
		running.Go(func() {
			if r.schedule(last, story.poison) {
				story.act(r, last)
			}
		})
		pause(stop, over/reminderCount)
	}
	running.Wait()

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
func (r *reminder) schedule(ctx context.Context, poison bool) bool {
	delay := shortestDelay + time.Duration(r.random.Int64N(int64(shortestDelay)))
	r.due = time.Now().Add(delay)
	op := history.Op{
		F:       history.Schedule,
		Channel: Reminders,
		Traits:  []history.Trait{{Invalid: poison}},
		Due:     r.env.Clock.Now() + int64(delay),
	}

	eventType := "reminder"
	if poison {
		eventType = "unknown"
	}
	body := fmt.Appendf(nil, `[{"specversion":"1.0","id":%q,"source":"/jepsen/reminders","type":%q,"data":{"at":%q}}]`,
		r.name, eventType, r.due.Format(time.RFC3339Nano))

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

func (r *reminder) cancel(ctx context.Context) {
	if id, ok := r.find(ctx, "delayed"); ok {
		request := map[string]any{"ids": []string{id}, "reason": "the booking was cancelled"}
		r.act(ctx, history.Cancel, "/v1/dlq/discard", request, "discarded")
	}
}

func (r *reminder) sendNow(ctx context.Context) {
	if id, ok := r.find(ctx, "delayed"); ok {
		request := map[string]any{"ids": []string{id}, "now": true}
		r.act(ctx, history.SendNow, "/v1/dlq/replay", request, "delivered")
	}
}

func (r *reminder) replayPoison(ctx context.Context) {
	if id, ok := r.find(ctx, "poison"); ok {
		request := map[string]any{"ids": []string{id}, "force": true}
		r.act(ctx, history.ReplayPoison, "/v1/dlq/replay", request, "delivered")
	}
}

// find returns the id under which the cluster lists the event in that state. It gives up when the event is due.
func (r *reminder) find(ctx context.Context, state string) (id string, ok bool) {
	// Wait for a random part of the delay, so that some actions come just as the event becomes due.
	pause(ctx, time.Duration(r.random.Float64()*float64(time.Until(r.due))))

	query := url.Values{"channel": {Reminders}, "state": {state}}
	for ; ctx.Err() == nil && time.Now().Before(r.due); pause(ctx, pollInterval) {
		listed, _ := r.node(nil, true).AllDeadLetters(ctx, query) // After an error, the next round asks again.
		for _, entry := range listed {
			if entry.Position == r.position {
				return entry.ID, true
			}
		}
	}
	return "", false
}

// act records one request about the event. Any status but the wanted one leaves the outcome unknown.
func (r *reminder) act(ctx context.Context, function, path string, request map[string]any, wanted string) {
	defer r.env.beginRequest()()
	op := r.invoke(history.Op{F: function, Channel: Reminders})

	var result struct{ Counts map[string]int }
	response := r.post(ctx, path, request, &result)
	if response.Outcome == client.Done && result.Counts[wanted] != 1 {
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
