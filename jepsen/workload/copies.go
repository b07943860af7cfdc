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

// These four queues share a channel. Their users take the ways back of a failed message.
//
//	returning ──redrive──> redriven ──a worker sends it back──> returning
//	failing ──> dead letter ──three replays by id──> replayed
const (
	copiesChannel = "queue-copies"

	returningQueue = "queue-returning.fifo"
	redrivenQueue  = "queue-redriven.fifo"
	failingQueue   = "queue-failing.fifo"
	replayedQueue  = "queue-replayed.fifo"
)

// maxReplayed messages leave most of the audit trail's quota to the other actions of a long run.
const maxReplayed = 100

func copiesSpec(keep string) string {
	return fmt.Sprintf(`{"semantics":"at-least-once","order":"key","on_key_failure":"skip","dedup":{"window":"24h"},"retention":{"keep":%q},"emitters":[
		{"name":%q,"kind":"queue","retry":{"max_attempts":1},"queue":{"redrive":%[3]q}}, {"name":%[3]q,"kind":"queue","retry":{"max_attempts":1000}},
		{"name":%q,"kind":"queue","retry":{"max_attempts":1}}, {"name":%q,"kind":"queue","retry":{"max_attempts":1000}}]}`,
		keep, returningQueue, redrivenQueue, failingQueue, replayedQueue)
}

// enqueueAlone sends a message that is the only one of its group.
func (u *queueUser) enqueueAlone(ctx context.Context, body, group, deduplicationID string) bool {
	return u.enqueue(ctx, history.Seen{ID: body}, map[string]any{"MessageBody": body, "MessageGroupId": group, "MessageDeduplicationId": deduplicationID})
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

// moveBack sends each message to its source with the ids that it has, and deletes it. It adds a sign to the body, so that
// the checker follows each round as a message of its own.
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

// replayUntilClosed lets a message fail, copies its dead letter twice, and then replays it until it is closed. It reports
// false if ctx ends first.
func (u *queueUser) replayUntilClosed(ctx context.Context, body string, operators []*client.Client) bool {
	for replays := 0; ctx.Err() == nil; pause(ctx, 200*time.Millisecond) {
		node := operators[u.random.IntN(len(operators))]
		letters, err := node.AllDeadLetters(ctx, url.Values{"channel": {copiesChannel}, "emitter": {failingQueue}, "state": {"dead"}})
		switch {
		case err != nil:
		case len(letters) > 0:
			u.replay(ctx, node, body, letters[0].ID, replays < 2)
			replays++
		case replays > 0:
			return true
		default:
			u.receive(ctx, 1, 0, 0)
		}
	}
	return false
}

// replay records one request. Only the status delivered is a definite result, because a failed attempt may have made a copy.
func (u *queueUser) replay(ctx context.Context, node *client.Client, body, letter string, staysOpen bool) {
	defer u.env.beginRequest()()
	op := u.invoke(history.Op{F: history.ReplayTo, Node: node.Node, Channel: replayedQueue, Seen: []history.Seen{{ID: body}}})
	text, _ := json.Marshal(map[string]any{"ids": []string{letter}, "to": replayedQueue, "copy": staysOpen, "ignore_filter": true}) // its types cannot fail
	response := node.Do(ctx, http.MethodPost, "/v1/dlq/replay", nil, "application/json", text)
	var result struct{ Counts map[string]int }
	if response.Outcome == client.Done && (json.Unmarshal(response.Body, &result) != nil || result.Counts["delivered"] != 1) {
		response.Outcome = client.Unknown
	}
	u.complete(op, response)
}
