package workload

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"time"

	"penstock/jepsen/client"
	"penstock/jepsen/history"
)

// maxMoves is small enough that move tasks do not push the replays out of the cluster's list of jobs.
const maxMoves = 12

// moveSpecs returns the two queues between which move tasks run. The destination forgets its ids at once, so deduplication
// cannot hide a second copy.
func moveSpecs(keep string) map[string]string {
	specs := map[string]string{}
	for channel, q := range map[string]struct{ name, window string }{moveChannels[0]: {history.MoveSource, "24h"}, moveChannels[1]: {history.MoveDestination, "1s"}} {
		specs[channel] = fmt.Sprintf(`{"semantics":"at-least-once","order":"key","dedup":{"window":%q},"retention":{"keep":%q},
			"emitters":[{"name":%q,"kind":"queue","queue":{"per_key":10},"retry":{"max_attempts":1000}}]}`, q.window, keep, q.name)
	}
	return specs
}

var moveChannels = []string{"queue-move-from", "queue-move-to"}

// sendToMove names the group in the body. Its messages leave the queue in two ways, so only checkMoves knows their order.
func (u *queueUser) sendToMove(stop, last context.Context) {
	for n := 1; stop.Err() == nil; n++ {
		group := fmt.Sprint("g", u.random.IntN(4))
		if !u.enqueueAlone(last, fmt.Sprint(u.queue, " ", group, " ", n), group, fmt.Sprint(n)) {
			u.env.gaveUp(u.name)
			return
		}
		u.rest(stop, u.think)
	}
}

// competeWithMoves takes few messages until stop, and lets some of their leases run out. Then it takes the rest.
func (u *queueUser) competeWithMoves(ctx, stop context.Context) {
	for stop.Err() == nil {
		op, got := u.receive(ctx, 1, 3, 1)
		u.rest(stop, 3*u.think)
		if len(got.Messages) > 0 && u.random.IntN(3) > 0 {
			u.acknowledge(ctx, op.Seen, got.Messages[0].ReceiptHandle)
		}
		u.rest(stop, 10*u.think)
	}

	u.work(ctx, stop)
}

// startMoves starts tasks with and without a rate, and cancels every third.
func (u *queueUser) startMoves(stop context.Context, operators []*client.Client) {
	post := func(path string, body map[string]string) client.Response {
		defer u.env.beginRequest()()
		text, _ := json.Marshal(body) // strings always encode
		return operators[u.random.IntN(len(operators))].Do(stop, http.MethodPost, path, nil, "application/json", text)
	}

	// The slowest task must still keep up with a quarter of the sender's rate. Otherwise the last one, with the backlog of a
	// whole run, would outlast drainTimeout.
	slowest := fmt.Sprintf("%d/s", max(3, int(time.Second/u.think)/2))

	for started := 0; started < maxMoves && stop.Err() == nil; {
		u.rest(stop, 30*u.think)
		request := map[string]string{"to": history.MoveDestination}
		if rate := []string{"", slowest, "10/s"}[u.random.IntN(3)]; rate != "" {
			request["rate"] = rate
		}
		response := post("/v1/emitters/"+moveChannels[0]+"/"+history.MoveSource+"/move", request)

		var task struct{ ID string }
		if response.Outcome != client.Done || json.Unmarshal(response.Body, &task) != nil {
			pause(stop, time.Second)
			continue
		}

		started++
		if u.random.IntN(3) == 0 {
			u.rest(stop, 4*u.think)
			post("/v1/jobs/"+task.ID+"/cancel", map[string]string{})
		}
	}
}
