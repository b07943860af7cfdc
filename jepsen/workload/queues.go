package workload

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"penstock/jepsen/client"
	"penstock/jepsen/history"
)

// queueNames has the source of the redrive before its target. Each is also the name of a channel and of its emitter.
var queueNames = []string{"queue-short", "queue-plain", "queue-keyed.fifo"}

// drainTimeout is the time in which the workers must finish after the last send.
const drainTimeout = 5 * time.Minute

// QueueSpecs returns three queues: one that moves an event after two receives, the target of that, and one with order,
// whose receives have several events of a key. It adds the queues of copies.go and moves.go.
func QueueSpecs(keep string) map[string]string {
	specs := map[string]string{copiesChannel: copiesSpec(cmp.Or(keep, "1h"))}
	maps.Copy(specs, moveSpecs(cmp.Or(keep, "1h")))
	for i, q := range []struct {
		order, redrive   string
		attempts, perKey int
	}{{"none", queueNames[1], 2, 0}, {"none", "", 1000, 0}, {"key", "", 1000, 10}} {
		specs[queueNames[i]] = fmt.Sprintf(`{"semantics":"at-least-once","order":%q,"dedup":{"window":"24h"},"retention":{"keep":%q},
			"emitters":[{"name":%q,"kind":"queue","queue":{"redrive":%q,"per_key":%d},"retry":{"max_attempts":%d}}]}`,
			q.order, cmp.Or(keep, "1h"), queueNames[i], q.redrive, q.perKey, q.attempts)
	}
	return specs
}

// RunQueues runs a sender and three workers for each queue, and the users of copies.go. The senders begin no request after
// stop, and retry none after last. It returns when the workers have emptied the queues. think is the mean time between two
// sends. The operators may replay dead letters.
func RunQueues(stop, last context.Context, env *Env, operators []*client.Client, think time.Duration) error {
	var senders, workers sync.WaitGroup
	var histories []*recorder
	work, endWork := context.WithCancel(context.Background())
	defer endWork()

	type role struct {
		queue string
		group *sync.WaitGroup
		play  func(*queueUser)
	}
	sender := func(u *queueUser) { u.send(stop, last) }
	worker := func(u *queueUser) { u.work(work, stop) }
	roles := []role{
		{returningQueue, &senders, func(u *queueUser) { u.sendToFail(stop, last) }},
		{returningQueue, &workers, func(u *queueUser) { u.failHalf(work, stop) }},
		{redrivenQueue, &workers, func(u *queueUser) { u.moveBack(work) }},
		{failingQueue, &senders, func(u *queueUser) { u.replayRepeatedly(stop, last, operators) }},
		{replayedQueue, &workers, worker},
		{history.MoveSource, &senders, func(u *queueUser) { u.sendToMove(stop, last) }},
		{history.MoveSource, &senders, func(u *queueUser) { u.startMoves(stop, operators) }},
		{history.MoveSource, &workers, func(u *queueUser) { u.competeWithMoves(work, stop) }},
		{history.MoveDestination, &workers, worker},
	}

	for _, name := range queueNames {
		roles = append(roles, role{name, &senders, sender}, role{name, &workers, worker}, role{name, &workers, worker}, role{name, &workers, worker})
	}

	for i, r := range roles {
		rec, err := env.recorder(fmt.Sprint(r.queue, "-", i))
		if err != nil {
			return err
		}
		histories = append(histories, rec)
		r.group.Go(func() { r.play(&queueUser{recorder: rec, queue: r.queue, think: think}) })
	}

	senders.Wait()
	awaitEmpty(env, slices.Concat([]string{copiesChannel}, queueNames, moveChannels)...)
	endWork()
	workers.Wait()

	var errs []error
	for _, rec := range histories {
		errs = append(errs, rec.out.Close())
	}
	return errors.Join(errs...)
}

// awaitEmpty waits until nothing is pending in the channels.
func awaitEmpty(env *Env, channels ...string) {
	ctx, cancel := context.WithTimeout(context.Background(), drainTimeout)
	defer cancel()

	for try, rest := 0, channels; len(rest) > 0; try++ {
		switch l, err := env.Clients[try%len(env.Clients)].Ledger(ctx, rest[0]); {
		case err == nil && !slices.ContainsFunc(l.Emitters, func(row client.LedgerRow) bool { return row.Pending > 0 }):
			rest = rest[1:]
		case ctx.Err() != nil || len(env.Unsettled()) > 0:
			env.gaveUp("the wait for " + rest[0])
			return
		default:
			pause(ctx, 500*time.Millisecond)
		}
	}
}

// queueUser is a sender or a worker. It picks a random node for each request, so that receipt handles are used across
// nodes.
type queueUser struct {
	*recorder
	queue string
	think time.Duration
}

type queueResponse struct {
	MessageID string
	Messages  []struct {
		MessageID, Body, ReceiptHandle string
		Attributes                     map[string]string
	}
}

// call records one request.
func (u *queueUser) call(ctx context.Context, op history.Op, action string, in map[string]any) (history.Op, queueResponse) {
	var out queueResponse
	node := u.node(nil, true)
	op.Node = node.Node
	op.Channel = u.queue
	in["QueueUrl"] = u.queue

	end := u.env.beginRequest()
	op = u.invoke(op)
	a := node.SQS(ctx, action, fmt.Sprint(in["MessageBody"]), in, &out)

	if out.MessageID != "" {
		op.Seen = []history.Seen{{ID: op.Seen[0].ID, Key: op.Seen[0].Key, Position: out.MessageID}}
	}
	for _, m := range out.Messages {
		receives, _ := strconv.Atoi(m.Attributes["ApproximateReceiveCount"])
		seen := history.Seen{ID: m.Body, Key: m.Attributes["MessageGroupId"], Position: m.MessageID, Receives: receives}
		if u.queue == replayedQueue || u.queue == history.MoveDestination {
			seen.Copy = m.Attributes["SequenceNumber"]
		}
		op.Seen = append(op.Seen, seen)
	}

	op = u.complete(op, a)
	end()

	if a.Outcome != client.Done {
		pause(ctx, 100*time.Millisecond)
	}
	return op, out
}

func (u *queueUser) rest(ctx context.Context, most time.Duration) {
	d := time.Duration(u.random.Int64N(int64(most) + 1))
	if u.env.QueuesIgnoreHeld {
		pause(ctx, d)
		return
	}
	u.env.think(ctx, d)
}

// send retries each message until it is confirmed, so the order of a group is known.
func (u *queueUser) send(stop, last context.Context) {
	for n := 1; stop.Err() == nil; n++ {
		m := history.Seen{ID: fmt.Sprint(u.queue, " ", n), Key: fmt.Sprint("k", u.random.IntN(8))}
		if n%8 < 4 { // so that a group has several messages even while the workers keep up
			m.Key = fmt.Sprint("k", n/8%8)
		}

		in := map[string]any{"MessageBody": m.ID, "MessageGroupId": m.Key}
		if strings.HasSuffix(u.queue, ".fifo") {
			in["MessageDeduplicationId"] = strconv.Itoa(n)
		} else if n%10 == 0 {
			in["DelaySeconds"] = 3
		}

		if !u.enqueue(last, m, in) {
			u.env.gaveUp(u.name)
			return
		}
		u.rest(stop, 2*u.think)
	}
}

// enqueue reports whether the message was confirmed before ctx ended.
func (u *queueUser) enqueue(ctx context.Context, m history.Seen, in map[string]any) bool {
	for ctx.Err() == nil {
		if op, _ := u.call(ctx, history.Op{F: history.Enqueue, Seen: []history.Seen{m}}, "SendMessage", in); op.Type == history.OK {
			return true
		}
	}
	return false
}

// receive leases up to most messages. The operation has a Seen for each.
func (u *queueUser) receive(ctx context.Context, most, leaseSeconds, waitSeconds int) (history.Op, queueResponse) {
	return u.call(ctx, history.Op{F: history.Receive, Lease: time.Duration(leaseSeconds) * time.Second}, "ReceiveMessage", map[string]any{
		"VisibilityTimeout":   leaseSeconds,
		"WaitTimeSeconds":     waitSeconds,
		"MaxNumberOfMessages": most,
		"AttributeNames":      []string{"All"},
	})
}

// work receives and acknowledges messages until ctx ends. Until stop, it also changes leases and abandons some messages.
// The longer lease outlasts a failover.
func (u *queueUser) work(ctx, stop context.Context) {
	for ctx.Err() == nil {
		seconds := []int{2, 12, 12}[u.random.IntN(3)]
		op, got := u.receive(ctx, 1+u.random.IntN(10), seconds, u.random.IntN(3))
		for i, m := range got.Messages {
			if seen := op.Seen[i : i+1]; stop.Err() != nil || u.keeps(stop, seen, m.ReceiptHandle) {
				u.acknowledge(ctx, seen, m.ReceiptHandle)
			}
		}
	}
}

// acknowledge goes on until it can connect to a node. A bucket's standby has no open port, and a worker that gave up
// there would block every second key for a whole lease.
func (u *queueUser) acknowledge(ctx context.Context, seen []history.Seen, handle string) {
	for ctx.Err() == nil {
		op, _ := u.call(ctx, history.Op{F: history.Acknowledge, Seen: seen}, "DeleteMessage", map[string]any{"ReceiptHandle": handle})
		if op.Type != history.Fail || op.Status != 0 {
			return
		}
	}
}

// keeps works on a message, and reports whether to acknowledge it. It changes a lease at most once.
func (u *queueUser) keeps(ctx context.Context, seen []history.Seen, handle string) bool {
	u.rest(ctx, 3*u.think)

	draw := u.random.IntN(30)
	if changes := []int{0, 0, 0, 0, 1, 12, 12}; draw < len(changes) {
		op := history.Op{F: history.ChangeLease, Seen: seen, Lease: time.Duration(changes[draw]) * time.Second}
		u.call(ctx, op, "ChangeMessageVisibility", map[string]any{"ReceiptHandle": handle, "VisibilityTimeout": changes[draw]})
	}
	return draw == 6 || draw > 7 // with 5 and 7 the worker disappears
}
