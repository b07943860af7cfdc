package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"penstock/internal/testkit/launch"
)

// The rows of the part queues.
const (
	sendBatches = "send, 32 workers, batches of 10"
	workBatches = "receive and acknowledge, 32 workers, batches of 10"
	sendSingly  = "send, 64 workers, one by one"
	workSingly  = "receive and acknowledge, 64 workers, one by one"
	oneWorker   = "receive and acknowledge, one worker" + latency
)

// workQueue is a queue on three nodes. Each worker has its own connection, and they are spread over the nodes.
type workQueue interface {
	send(ctx context.Context, worker int, bodies [][]byte) error
	// work receives up to most messages, and returns their number once their acknowledgements are confirmed.
	work(ctx context.Context, worker, most int) (int, error)
	processes() []*launch.Process
}

func compareQueues(ctx context.Context, o options) (string, error) {
	var r results
	err := r.inRounds(o, []turn{
		{thisBuild, func(n note) error { return ownQueue(ctx, o, n) }},
		{theNATS, func(n note) error { return rivalQueue(ctx, o, n) }},
	})

	return roundsCaption(o) + ratioTable([]ratio{
		r.against(theNATS, sendBatches+cpuPerEvent),
		r.against(theNATS, workBatches+cpuPerEvent),
		r.against(theNATS, sendSingly+cpuPerEvent),
		r.against(theNATS, workSingly+cpuPerEvent),
		r.against(theNATS, oneWorker),
		{"p99 of ingest beside 3,000 long polls ÷ without", r.of(thisBuild, besidePolls) / r.of(thisBuild, withoutPolls)},
	}) + "\n" + r.table(theNATS), err
}

// measureQueue fills the queue and empties it, for each kind of load. The first pass warms up.
func measureQueue(ctx context.Context, o options, q workQueue, n note) error {
	next := jsonBatches.payloads()
	bodies := make([][]byte, 1000)
	for i := range bodies {
		bodies[i] = next()
	}

	for _, row := range []struct {
		send, work               string
		workers, batch, messages int
	}{{"", "", 64, 10, 5000}, {sendBatches, workBatches, 32, 10, 15_000}, {sendSingly, workSingly, 64, 1, 6000}} {
		requests := int(float64(row.messages)*o.seconds) / row.batch
		err := inParallel(q, n, row.send, row.workers, requests, row.batch, func(worker, i int) error {
			return q.send(ctx, worker, bodies[i*row.batch%len(bodies):][:row.batch])
		})
		if err == nil {
			err = inParallel(q, n, row.work, row.workers, requests, row.batch, func(worker, _ int) error { return consume(ctx, q, worker, row.batch) })
		}
		if err != nil {
			return fmt.Errorf("%s: %w", cmp.Or(row.send, "warm up"), err)
		}
	}

	// Finally, measure the latency of one worker at a time.
	for some := range slices.Chunk(bodies[:300], 10) {
		if err := q.send(ctx, 0, some); err != nil {
			return err
		}
	}
	times, err := timesOf(300, func(i int) error { return consume(ctx, q, i%3, 1) })
	n(oneWorker, median(times))
	return err
}

// consume receives and acknowledges exactly that many messages.
func consume(ctx context.Context, q workQueue, worker, messages int) error {
	for messages > 0 {
		got, err := q.work(ctx, worker, messages)
		messages -= got
		if got == 0 || err != nil {
			return cmp.Or(err, errors.New("the queue lacks messages"))
		}
	}
	return nil
}

// inParallel divides the requests among the workers, and notes the row unless its name is empty.
func inParallel(q workQueue, n note, name string, workers, requests, batch int, request func(worker, i int) error) error {
	before, err := usageOf(q.processes())
	if err != nil {
		return err
	}

	var all errgroup.Group
	var begun atomic.Int64
	began := time.Now()
	for worker := range workers {
		all.Go(func() (err error) {
			for i := int(begun.Add(1)); i <= requests && err == nil; i = int(begun.Add(1)) {
				err = request(worker, i)
			}
			return err
		})
	}

	if err := all.Wait(); err != nil || name == "" {
		return err
	}

	after, err := usageOf(q.processes())
	n(name+perSecond, float64(requests*batch)/time.Since(began).Seconds())
	n(name+cpuPerEvent, 1e6*(after.cpu-before.cpu)/float64(requests*batch))
	return err
}

// timesOf returns the sorted milliseconds of n calls in a row.
func timesOf(n int, call func(i int) error) (times []float64, err error) {
	for i := 0; i < n && err == nil; i++ {
		began := time.Now()
		err = call(i)
		times = append(times, 1000*time.Since(began).Seconds())
	}
	slices.Sort(times)
	return times, err
}
