package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/jepsen/check"
	"penstock/jepsen/client"
	"penstock/jepsen/history"
	"penstock/jepsen/workload"
)

// A recovery is a step in which the operator makes one mistake, corrects it, and replays the events that it has cost. It has
// a small channel with one emitter to itself, so the checker knows exactly what the replay must send, whatever faults act
// meanwhile. The step, its channel and its emitter share one name.
const (
	wrongTypeFrom      = "wrong-type-from"
	wrongFilterOrdered = "wrong-filter-ordered"
	wrongFilterDelayed = "wrong-filter-delayed"
	wrongPurge         = "wrong-purge"
)

var recoveries = []kind{
	recoveryKind(wrongTypeFrom, (*recovery).correctTypeFrom),
	recoveryKind(wrongFilterOrdered, (*recovery).widenOrderedFilter),
	recoveryKind(wrongFilterDelayed, (*recovery).widenDelayedFilter),
	recoveryKind(wrongPurge, (*recovery).replayPurged),
}

const (
	recoverySource = "/recovery"
	recoveryDelay  = 5 * time.Second
	// defaultType is the only type that type_from replaces.
	defaultType = "penstock.event"
)

// recovery is such a step while it runs.
type recovery struct {
	*action
	evidence check.Recovery
}

// recoveryKind returns a step that plays a story, which reports whether it has reached its end.
func recoveryKind(name string, story func(*recovery) bool) kind {
	return kind{
		name:     name,
		harmless: true,
		targets:  func(p plan) []string { return only(!p.Tight && !p.Flood, []string{name}) },
		do: func(a *action) {
			r := &recovery{action: a, evidence: recoveryOf(a.step)}
			if story(r) {
				r.report()
			}
			r.deleteChannel()
		},
	}
}

// drawRecoveries gives one in three suitable plans each kind of recovery.
func (p *plan) drawRecoveries() {
	d := newDice(p.Seed ^ 1<<58) // its own dice, so that it does not shift the other draws
	for _, k := range recoveries {
		if len(k.targets(*p)) > 0 && d.oneIn(3) {
			p.Steps = append(p.Steps, step{At: d.upTo(p.Time * 2 / 3), Kind: k.name, Target: k.name, Seed: d.Uint64()})
		}
	}
	slices.SortStableFunc(p.Steps, func(a, b step) int { return cmp.Compare(a.At, b.At) })
}

func (s step) isRecovery() bool {
	return slices.ContainsFunc(recoveries, func(k kind) bool { return k.name == s.Kind })
}

// recoveryOf returns the settings that the channel of a recovery is meant to have.
func recoveryOf(s step) check.Recovery {
	d := newDice(^s.Seed)
	rec := check.Recovery{Name: s.Kind, Order: pick(d, "none", "key"), Arrivals: map[string]int64{}}
	switch s.Kind {
	case wrongTypeFrom:
		rec.Selection.Types = types[:2]
	case wrongFilterOrdered:
		rec.Selection.Tenants = tenants[:2]
		rec.Order = pick(d, "key", "key", "total")
	case wrongFilterDelayed:
		rec.Selection.Tenants = tenants[:2]
		rec.Delay = recoveryDelay
	}
	return rec
}

// recoverySpec returns the channel of a recovery, with its mistake or after the correction.
func recoverySpec(rec check.Recovery, corrected bool) []byte {
	typeFrom := "/type"
	e := emitter{Name: rec.Name, Kind: "webhook", Batch: 1, Concurrency: 1, Budget: check.Days}
	e.Types, e.Tenants, e.Delay = rec.Selection.Types, rec.Selection.Tenants, rec.Delay

	switch {
	case corrected:
	case rec.Name == wrongTypeFrom:
		typeFrom = "/kind"
	case e.Tenants != nil:
		e.Tenants = e.Tenants[:1]
	}

	emitterSpec := e.spec()
	if rec.Name == wrongPurge {
		emitterSpec = object{"name": rec.Name, "kind": "queue", "retry": object{"max_attempts": 1000}}
	}

	return made(json.Marshal(object{
		"semantics":  "at-least-once",
		"order":      rec.Order,
		"type_from":  typeFrom,
		"on_invalid": "poison",
		"dedup":      object{"window": "168h"},
		"retention":  object{"keep": "1h"},
		"emitters":   []object{emitterSpec},
	}))
}

// correctTypeFrom replays events that became poison because their type was looked for in the wrong field.
func (r *recovery) correctTypeFrom() bool {
	if !r.send(r.drawTraits(8, tenants)...) || !r.awaitPending(0) {
		return false
	}

	// A replay before the correction can't send anything, but it must leave the dead letters open.
	request := apitype.JobRequest{Kind: apitype.JobDeadLetters, Force: true}
	if r.oneIn(2) && !r.replay(request) {
		return false
	}

	if r.oneIn(4) {
		request = apitype.JobRequest{Kind: apitype.JobDelivered, FromIndex: 1}
	}
	return r.correct() && r.replay(request)
}

// widenOrderedFilter replays filtered events, some of which come after a parked one. They may share its key.
func (r *recovery) widenOrderedFilter() bool {
	parked := history.Trait{Key: pick(r.dice, "k0", "alone"), Type: types[0], Tenant: tenants[0], Trouble: history.Rejected}
	events := slices.Concat(r.drawTraits(4, tenants), []history.Trait{parked}, r.drawTraits(6, tenants[1:]))

	return r.send(events...) && r.awaitPending(1) && r.correct() &&
		r.replay(apitype.JobRequest{Kind: apitype.JobDelivered, FromIndex: 1})
}

// widenDelayedFilter replays filtered events, of which the later ones are usually not due yet.
func (r *recovery) widenDelayedFilter() bool {
	// Below that level, nothing would show whether a producer has cancelled the filtered events, so the replay needs the flag.
	remembers := r.remembersDiscards()
	if !r.send(r.drawTraits(4, tenants)...) {
		return false
	}
	time.Sleep(recoveryDelay)

	r.evidence.Reschedule = !r.oneIn(3)
	request := apitype.JobRequest{Kind: apitype.JobDelivered, FromIndex: 1, IncludeCancelled: !remembers, Reschedule: r.evidence.Reschedule}
	return r.send(r.drawTraits(6, tenants[1:])...) && r.awaitPending(0) && r.correct() && r.replay(request) && r.awaitPending(0)
}

// replayPurged purges a queue twice, and asks for its messages each time. The second range may begin after the oldest
// messages, which it must then recover from the copies that the first replay has made.
func (r *recovery) replayPurged() bool {
	remembers := r.remembersDiscards()
	if !r.send(r.drawTraits(4, tenants)...) || !r.purgeQueue() {
		return false
	}

	request := apitype.JobRequest{Kind: apitype.JobDelivered, FromIndex: 1}
	if remembers {
		if !r.replay(request) {
			return false
		}
		r.evidence.Unasked, r.evidence.Purged = new(r.evidence.Job), len(r.evidence.Events)
	}

	request.IncludeCancelled = true
	index, sent := r.sendAt(r.drawTraits(2, tenants))
	if !sent || !r.replay(request) || !r.purgeQueue() {
		return false
	}

	if first := r.evidence.Job; first.Failed+first.Gone+first.Expired == 0 && !r.oneIn(3) {
		request.FromIndex = index
	}
	r.evidence.From = r.clock.Now()
	return r.replay(request) && r.emptyQueue()
}

func (r *recovery) drawTraits(n int, ofTenants []string) (traits []history.Trait) {
	for range n {
		traits = append(traits, history.Trait{Key: fmt.Sprint("k", r.IntN(3)), Type: pick(r.dice, types...), Tenant: pick(r.dice, ofTenants...)})
	}
	return traits
}

func (r *recovery) send(traits ...history.Trait) bool {
	_, sent := r.sendAt(traits)
	return sent
}

// sendAt sends one request with an event for each trait, and returns its log index.
func (r *recovery) sendAt(traits []history.Trait) (index uint64, sent bool) {
	var payloads []workload.Payload
	var batch []object
	for i, t := range traits {
		p := workload.NewPayload(r.Rand, r.Target, uint64(len(r.evidence.Events)+i+1), t)
		payloads = append(payloads, p)
		batch = append(batch, object{"specversion": "1.0", "id": p.ID(), "source": recoverySource, "type": defaultType, "subject": p.Key, "data": p})
	}

	sentAt := r.clock.Now()
	position, sent := r.ingest(r.anyClient, batch)
	if sent {
		made(fmt.Sscanf(position, "%d.", &index))
	}

	for i, p := range payloads {
		r.evidence.Events = append(r.evidence.Events, check.RecoveredEvent{ID: p.ID(), Trait: traits[i], SentAt: sentAt, AckedAt: r.clock.Now()})
	}
	return index, sent
}

// ingest sends events to the channel that is the step's target until they are accepted, and returns the position of the first.
func (a *action) ingest(node func() *client.Client, batch []object) (position string, sent bool) {
	sent = a.until("its events are accepted", func(ctx context.Context) error {
		path, query := "/v1/channels/"+a.Target+"/events", url.Values{"detail": {"1"}}
		response := node().Do(ctx, http.MethodPost, path, query, "application/cloudevents-batch+json", made(json.Marshal(batch)))
		if response.Outcome != client.Done {
			return errorOf(response)
		}

		var result client.IngestResponse
		must(json.Unmarshal(response.Body, &result))
		position = cmp.Or(result.Events[0].DuplicateOf, result.Events[0].Position)
		return nil
	})
	return position, sent
}

func (r *recovery) awaitPending(most uint64) bool {
	return r.until("its events are resolved", func(ctx context.Context) error { return r.hasPendingAtMost(ctx, most) })
}

func (r *recovery) hasPendingAtMost(ctx context.Context, most uint64) error {
	ledger, err := r.anyClient().Ledger(ctx, r.Target)
	if err == nil && ledger.Emitters[0].Pending > most {
		return fmt.Errorf("deliveries are pending: %+v", ledger.Emitters[0])
	}
	return err
}

func (r *recovery) correct() bool {
	r.evidence.From = r.clock.Now()
	return r.until("the spec is corrected", func(ctx context.Context) error {
		return errorOf(r.putSpec(ctx, r.anyClient(), r.Target, recoverySpec(r.evidence, true)))
	})
}

// replay runs a job to its end. After an unknown outcome it starts another, which covers whatever the first has left.
func (r *recovery) replay(request apitype.JobRequest) bool {
	request.Channel, request.Emitter, request.Reason = r.Target, r.Target, r.reason()
	request.Rate = pick(r.dice, "", "2/s") // a slow job is more likely to meet a fault

	var job history.Job
	if !r.until("the replay starts", func(ctx context.Context) error { return r.post(ctx, "/v1/jobs", request, &job) }) {
		return false
	}

	return r.until("the replay ends", func(ctx context.Context) error {
		r.evidence.Job = history.Job{}
		err := r.anyClient().GetJSON(ctx, "/v1/jobs/"+job.ID, nil, &r.evidence.Job)
		if err == nil && r.evidence.Job.State == "running" {
			return fmt.Errorf("it is running: %+v", r.evidence.Job)
		}
		return err
	})
}

// purgeQueue counts the messages first, so that a request which timed out cannot discard later ones.
func (r *recovery) purgeQueue() bool {
	return r.until("the queue is purged", func(context.Context) error {
		counted, err := r.takePurgeSteps(r.Target, apitype.PurgeRequest{DryRun: true})
		if err == nil {
			_, err = r.takePurgeSteps(r.Target, apitype.PurgeRequest{Cursor: counted.Start, Reason: r.reason()})
		}
		return err
	})
}

// emptyQueue receives and deletes all messages, and notes their arrival.
func (r *recovery) emptyQueue() bool {
	return r.until("the queue is empty", func(ctx context.Context) error {
		var got struct {
			Messages []struct{ Body, ReceiptHandle string }
		}
		node := r.anyClient()
		received := node.SQS(ctx, "ReceiveMessage", "", object{"QueueUrl": r.Target, "MaxNumberOfMessages": 10, "VisibilityTimeout": 5}, &got)

		for _, m := range got.Messages {
			var event struct{ ID string }
			if err := json.Unmarshal([]byte(m.Body), &event); err != nil {
				r.violation(r.Target, "a message has the body %.100q: %v", m.Body, err)
			}
			r.evidence.Arrivals[event.ID] = r.clock.Now()

			// If this fails, the message comes again.
			node.SQS(ctx, "DeleteMessage", "", object{"QueueUrl": r.Target, "ReceiptHandle": m.ReceiptHandle}, new(any))
		}
		return errors.Join(errorOf(received), r.hasPendingAtMost(ctx, 0))
	})
}

// report adds the arrivals at the webhook to the evidence, and hands that to the checker.
func (r *recovery) report() {
	r.destinations.locked(func() {
		for _, attempt := range slices.Backward(r.destinations.attempts) {
			at := attempt.At - r.began.UnixNano()
			if attempt.Emitter != r.Target || at < r.evidence.From {
				continue
			}
			for _, event := range attempt.KeptEvents() {
				r.evidence.Arrivals[strings.TrimPrefix(event, recoverySource+" ")] = at
			}
		}
	})

	r.confirm("%+v", r.evidence.Job)

	r.operator.mu.Lock()
	defer r.operator.mu.Unlock()
	r.recovered = append(r.recovered, r.evidence)
}

// deleteChannel keeps the recovery's events from holding on to the log for the rest of the run.
func (r *recovery) deleteChannel() {
	r.until("its channel is deleted", func(ctx context.Context) error { return r.discardChannel(ctx, r.Target) })
}
