package main

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"sync"
	"time"

	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/sqsclient"
)

const (
	withoutPolls = "ingest on another channel: p99 ms"
	besidePolls  = "the same beside 3,000 long polls: p99 ms"
	toPoll       = "from a send to one of those polls: p99 ms"
)

// sqsQueue is a standard queue from CreateQueue. Its requests are signed, and marked as those of an SDK are.
type sqsQueue struct {
	*penstock
	web *http.Client
}

func startSQSQueue(ctx context.Context, o options, binary string) (q sqsQueue, remove func(), err error) {
	tokens, err := sqsclient.WriteTokens(o.dir, nil)
	if err != nil {
		return q, nil, err
	}

	q = sqsQueue{
		penstock: &penstock{binary: binary, env: []string{"PENSTOCK_AUTH_TOKENS=" + tokens}},
		web:      &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 1024}},
	}
	if q.sqs, err = launch.FreeAddrs(queueNodes); err != nil {
		return q, nil, err
	}
	if remove, err = startCluster(o, q.penstock); err != nil {
		return q, nil, err
	}

	if err := q.create(ctx); err != nil {
		remove()
		return q, nil, err
	}
	return q, remove, nil
}

// create gives the queue the same owner in every cluster: the first node, as a follower. That is how two queues in three run.
func (q sqsQueue) create(ctx context.Context) error {
	if err := q.leadFromLastNode(ctx); err != nil {
		return err
	}
	_, err := q.at(0).Call(ctx, "CreateQueue", nil)
	return err
}

func (q sqsQueue) at(worker int) sqsclient.Client {
	return sqsclient.Client{HTTP: q.web, URL: "http://" + q.sqs[worker%queueNodes], Queue: "work"}
}

func (q sqsQueue) send(ctx context.Context, worker int, bodies [][]byte) error {
	return q.at(worker).Each(ctx, "SendMessage", len(bodies), func(i int) sqsclient.In { return sqsclient.In{"MessageBody": string(bodies[i])} })
}

func (q sqsQueue) work(ctx context.Context, worker, most int) (int, error) {
	out, err := q.at(worker).Call(ctx, "ReceiveMessage", sqsclient.In{"MaxNumberOfMessages": most, "WaitTimeSeconds": 20})
	return len(out.Messages), errors.Join(err, q.at(worker).Delete(ctx, out.Messages...))
}

// idlePolls measures ingest with and without 3,000 waiting long polls, which end at different times and are then renewed.
// It fails if any request is rejected.
func (q sqsQueue) idlePolls(ctx context.Context, o options, n note) error {
	alone, err := measureWarm(ctx, o, q.penstock, oneRequest)
	if err != nil {
		return err
	}

	ctx, stop := context.WithCancelCause(ctx)
	var polls sync.WaitGroup
	defer polls.Wait()
	defer stop(nil)
	const messages = 300
	got := make(chan struct{}, messages)
	for i := range 3000 {
		time.Sleep(300 * time.Microsecond)
		polls.Go(func() { stop(q.poll(ctx, i, got)) })
	}

	beside, err := measureWarm(ctx, o, q.penstock, oneRequest)
	times, _ := timesOf(messages, func(i int) error {
		if err := q.send(ctx, i, [][]byte{[]byte("hello")}); err != nil {
			stop(err)
		}
		select {
		case <-got:
		case <-ctx.Done():
		}
		return ctx.Err()
	})

	n(withoutPolls, alone.p99)
	n(besidePolls, beside.p99)
	n(toPoll, times[len(times)*99/100])
	return cmp.Or(context.Cause(ctx), err)
}

func (q sqsQueue) poll(ctx context.Context, worker int, got chan<- struct{}) error {
	for wait := 1 + worker%20; ; wait = 20 {
		out, err := q.at(worker).Call(ctx, "ReceiveMessage", sqsclient.In{"WaitTimeSeconds": wait, "VisibilityTimeout": 3600})
		if err != nil {
			return err
		}
		if len(out.Messages) > 0 {
			got <- struct{}{}
		}
	}
}
