package workload

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"penstock/jepsen/client"
	"penstock/jepsen/history"
)

// These four queues share a channel. Their clients exercise the two ways in which a failed message can come back.
//
//	returning ──redrive──> redriven ──a worker sends it back──> returning
//	failing ──> dead letter ──three replay jobs──> replayed
const (
	copiesChannel = "queue-copies"

	returningQueue = "queue-returning.fifo"
	redrivenQueue  = "queue-redriven.fifo"
	failingQueue   = "queue-failing.fifo"
	replayedQueue  = "queue-replayed.fifo"
)

// maxReplayed is small because the cluster lists only its last 64 jobs, and the simulator must find its own among them.
const maxReplayed = 8

func copiesSpec(keep string) string {
	return fmt.Sprintf(`{"semantics":"at-least-once","order":"key","on_key_failure":"skip","dedup":{"window":"24h"},"retention":{"keep":%q},"emitters":[
		{"name":%q,"kind":"queue","retry":{"max_attempts":1},"queue":{"redrive":%[3]q}}, {"name":%[3]q,"kind":"queue","retry":{"max_attempts":1000}},
		{"name":%q,"kind":"queue","retry":{"max_attempts":1}}, {"name":%q,"kind":"queue","retry":{"max_attempts":1000}}]}`,
		keep, returningQueue, redrivenQueue, failingQueue, replayedQueue)
}

// enqueueAlone sends a message that is the only one of its group.
func (u *queueUser) enqueueAlone(ctx context.Context, body, group, deduplicationID string) bool {
	return u.enqueue(ctx, history.Seen{ID: body}, map[string]any{
		"MessageBody":            body,
		"MessageGroupId":         group,
		"MessageDeduplicationId": deduplicationID,
	})
}

func (u *queueUser) sendToFail(stop, last context.Context) {
	for n := 1; stop.Err() == nil; n++ {
		if !u.enqueueAlone(last, fmt.Sprint(u.queue, " ", n), fmt.Sprint(n), fmt.Sprint(n)) {
			u.env.gaveUp(u.name)
			return
		}
		u.rest(stop, 8*u.think)
	}
}

// failHalf lets the lease of every second message run out, until stop. So some messages go round several times.
func (u *queueUser) failHalf(ctx, stop context.Context) {
	for ctx.Err() == nil {
		op, got := u.receive(ctx, 10, 3, 2)
		for i, m := range got.Messages {
			if stop.Err() != nil || u.random.IntN(2) == 0 {
				u.acknowledge(ctx, op.Seen[i:i+1], m.ReceiptHandle)
			}
		}
	}
}

// moveBack sends each message back to its source queue with the same ids, and deletes it. It appends "+" to the body, so
// that the checker treats each round as a separate message.
func (u *queueUser) moveBack(ctx context.Context) {
	source := &queueUser{recorder: u.recorder, queue: returningQueue}
	for ctx.Err() == nil {
		op, got := u.receive(ctx, 10, 12, 2)
		for i, m := range got.Messages {
			if source.enqueueAlone(ctx, m.Body+"+", m.Attributes["MessageGroupId"], m.Attributes["MessageDeduplicationId"]) {
				u.acknowledge(ctx, op.Seen[i:i+1], m.ReceiptHandle)
			}
		}
	}
}

// replayRepeatedly takes one message at a time, so each dead letter is that of the latest message.
func (u *queueUser) replayRepeatedly(stop, last context.Context, operators []*client.Client) {
	for n := 1; n <= maxReplayed && stop.Err() == nil; n++ {
		body := fmt.Sprint(u.queue, " ", n)
		if !u.enqueueAlone(last, body, fmt.Sprint(n), fmt.Sprint(n)) || !u.replayUntilClosed(last, body, operators) {
			u.env.gaveUp(u.name)
			return
		}
		u.rest(stop, 20*u.think)
	}
}

// replayUntilClosed lets a message fail, replays its dead letter at least three times, and then discards it. It goes on
// until one copy is confirmed, because the discard would otherwise lose the message. It reports false if ctx ends first.
func (u *queueUser) replayUntilClosed(ctx context.Context, body string, operators []*client.Client) bool {
	copied := false
	for replays := 0; ctx.Err() == nil; pause(ctx, 200*time.Millisecond) {
		node := operators[u.random.IntN(len(operators))]
		letters, err := node.AllDeadLetters(ctx, url.Values{
			"channel": {copiesChannel},
			"emitter": {failingQueue},
			"state":   {"dead"},
		})

		switch {
		case err != nil:
		case len(letters) > 0 && (replays < 3 || !copied):
			if u.replay(ctx, node, body) {
				copied = true
			} else {
				pause(ctx, 2*time.Second) // so that a long fault does not fill the list of jobs
			}
			replays++
		case len(letters) > 0:
			u.operate(ctx, node, "/v1/dlq/discard", map[string]any{"ids": []string{letters[0].ID}, "reason": "copied"}, new(any))
		case replays > 0:
			return true
		default:
			u.receive(ctx, 1, 0, 0)
		}
	}
	return false
}

// replay records one job that copies the dead letter, and reports whether the copy is confirmed. Once the job has started,
// only a delivery is a definite result, because a failed attempt may have made a copy.
func (u *queueUser) replay(ctx context.Context, node *client.Client, body string) bool {
	// A dry run supplies a time limit, so that a delayed request cannot select the next message's dead letter.
	var counted struct{ Until string }
	count := map[string]any{"channel": copiesChannel, "emitter": failingQueue, "dry_run": true}
	if u.operate(ctx, node, "/v1/dlq/discard/selected", count, &counted).Outcome != client.Done || counted.Until == "" {
		return false
	}

	var job struct{ ID string }
	op := u.invoke(history.Op{
		F:       history.ReplayTo,
		Node:    node.Node,
		Channel: replayedQueue,
		Seen:    []history.Seen{{ID: body}},
	})
	response := u.operate(ctx, node, "/v1/jobs", map[string]any{
		"kind":          "dead_letters",
		"channel":       copiesChannel,
		"emitter":       failingQueue,
		"until":         counted.Until,
		"to":            replayedQueue,
		"ignore_filter": true,
	}, &job)
	if response.Outcome == client.Done && !deliversOne(ctx, node, job.ID) {
		response.Outcome = client.Unknown
	}
	u.complete(op, response)
	return response.Outcome == client.Done
}

// operate posts an operator's request, and decodes a successful response into result.
func (u *queueUser) operate(ctx context.Context, node *client.Client, path string, request map[string]any, result any) client.Response {
	defer u.env.beginRequest()()

	text, _ := json.Marshal(request) // its types cannot fail
	response := node.Do(ctx, http.MethodPost, path, nil, "application/json", text)
	if response.Outcome == client.Done && json.Unmarshal(response.Body, result) != nil {
		response.Outcome = client.Unknown
	}
	return response
}

// deliversOne waits a few seconds for a job to end, and reports whether it has delivered exactly one event.
func deliversOne(ctx context.Context, node *client.Client, id string) bool {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()

	for ; ctx.Err() == nil; pause(ctx, 100*time.Millisecond) {
		var job history.Job
		if node.GetJSON(ctx, "/v1/jobs/"+id, nil, &job) == nil && job.State != "running" {
			return job.Delivered == 1
		}
	}
	return false
}
