package main

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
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
	sendAlone   = "send, one worker"
	workAlone   = "receive and acknowledge, one worker"
)

const queueNodes = 3

// workQueue is a queue on three nodes. Each worker has its own connection, and they are spread over the nodes.
type workQueue interface {
	send(ctx context.Context, worker int, bodies [][]byte) error
	// work receives up to most messages, and returns their number once their acknowledgements are confirmed.
	work(ctx context.Context, worker, most int) (int, error)
	processes() []*launch.Process
}

// queueRow is one way to fill a queue and to empty it again.
type queueRow struct {
	send, work     string
	workers, batch int
	perSecond      int // roughly the messages that either system handles, which sets the size of a turn
}

var queueRows = []queueRow{
	{sendBatches, workBatches, 32, 10, 15_000},
	{sendSingly, workSingly, 64, 1, 6000},
	{sendAlone, workAlone, 1, 1, 500},
}

func compareQueues(ctx context.Context, o options) (string, error) {
	var r results
	if err := eachRound(o, func(round int) error { return queueRound(ctx, o, round, &r) }); err != nil {
		return "", err
	}

	var ratios []ratio
	for _, row := range []string{sendBatches, workBatches, sendSingly, workSingly} {
		ratios = append(ratios, r.against(theNATS, row+perSecond), r.against(theNATS, row+cpuPerEvent))
	}
	ratios = append(ratios,
		r.against(theNATS, workAlone+latency),
		ratio{"p99 of ingest beside 3,000 long polls ÷ without", r.of(thisBuild, besidePolls) / r.of(thisBuild, withoutPolls)})

	return turnsCaption(o) + ratioTable(append(ratios, r.againstOld()...)) + "\n" + r.table(theNATS), nil
}

// queueRound measures every row on new clusters.
func queueRound(ctx context.Context, o options, round int, r *results) error {
	var own sqsQueue
	var queues []namedQueue
	for _, b := range o.builds(round) {
		q, remove, err := startSQSQueue(ctx, o, b.binary)
		if err != nil {
			return err
		}
		defer remove()

		queues = append(queues, namedQueue{b.setup, q})
		if b.setup == thisBuild {
			own = q
		}
	}

	rival, remove, err := startNATSQueue(ctx, o)
	if err != nil {
		return err
	}
	defer remove()
	queues = append(queues, namedQueue{theNATS, rival})

	for _, row := range queueRows {
		if err := row.measure(ctx, o, r, queues); err != nil {
			return err
		}
	}

	if !strings.Contains(besidePolls, o.only) {
		return nil
	}
	return own.idlePolls(ctx, o, r.noteFor(thisBuild))
}

// namedQueue is the queue of a setup.
type namedQueue struct {
	setup string
	workQueue
}

// measure fills the queues and empties them. A turn has a fixed number of messages, so the workers take exactly what was sent.
func (row queueRow) measure(ctx context.Context, o options, r *results, queues []namedQueue) error {
	if !strings.Contains(row.send, o.only) && !strings.Contains(row.work, o.only) {
		return nil
	}
	o.only = "" // neither half can run without the other

	next := jsonBatches.payloads()
	bodies := make([][]byte, 1000)
	for i := range bodies {
		bodies[i] = next()
	}

	var senders, workers []contender
	for _, q := range queues {
		senders = append(senders, row.contender(q, func(worker, i int) error {
			return q.send(ctx, worker, bodies[i*row.batch%len(bodies):][:row.batch])
		}))
		workers = append(workers, row.contender(q, func(worker, _ int) error { return consume(ctx, q, worker, row.batch) }))
	}

	if err := r.alternate(o, row.send, o.duration(), senders); err != nil {
		return err
	}
	return r.alternate(o, row.work, o.duration(), workers)
}

func (row queueRow) contender(q namedQueue, request func(worker, i int) error) contender {
	return contender{q.setup, q.processes(), func(d time.Duration) (sent, error) {
		requests := max(1, int(float64(row.perSecond)*d.Seconds())/row.batch)
		return row.inParallel(requests, request)
	}}
}

// inParallel divides the requests among the workers.
func (row queueRow) inParallel(requests int, request func(worker, i int) error) (sent, error) {
	var mu sync.Mutex // guards watch.latency
	watch := startStopwatch()

	var all errgroup.Group
	var begun atomic.Int64
	for worker := range row.workers {
		all.Go(func() error {
			for i := int(begun.Add(1)); i <= requests; i = int(begun.Add(1)) {
				// A lone worker visits the nodes in turn, because its latency depends on the node's role.
				connection := worker
				if row.workers == 1 {
					connection = i % queueNodes
				}

				began := time.Now()
				if err := request(connection, i); err != nil {
					return err
				}

				mu.Lock()
				watch.record(began)
				mu.Unlock()
			}
			return nil
		})
	}

	err := all.Wait()
	return watch.stop(int64(requests * row.batch)), err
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
