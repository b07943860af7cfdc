package main

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"

	"penstock/internal/testkit/wait"
)

// natsQueue is a work queue with three replicas and one pull consumer.
type natsQueue struct {
	*natsSystem
	streams   []jetstream.JetStream // by worker
	consumers []jetstream.Consumer
}

func startNATSQueue(ctx context.Context, o options) (*natsQueue, func(), error) {
	q := &natsQueue{natsSystem: &natsSystem{always: true}}
	removeCluster, err := startCluster(o, q.natsSystem)
	if err != nil {
		return nil, nil, err
	}

	var connections []*nats.Conn
	remove := func() {
		for _, nc := range connections {
			nc.Close()
		}
		removeCluster()
	}

	for worker := range 64 {
		nc, err := nats.Connect("nats://"+q.clients[worker%queueNodes], nats.DontRandomize())
		if err == nil {
			connections = append(connections, nc)
			err = wait.Poll(time.Minute, "a work queue", func() error { return q.join(ctx, nc) })
		}
		if err != nil {
			remove()
			return nil, nil, err
		}
	}
	return q, remove, nil
}

// join adds a worker's connection. The first call also creates the stream and its consumer.
func (q *natsQueue) join(ctx context.Context, nc *nats.Conn) error {
	js, err := jetstream.New(nc)
	if err != nil {
		return err
	}

	if q.streams == nil {
		if _, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: "work", Replicas: 3, Retention: jetstream.WorkQueuePolicy}); err != nil {
			return err
		}
		if _, err := js.CreateConsumer(ctx, "work", jetstream.ConsumerConfig{Durable: "workers"}); err != nil {
			return err
		}
	}

	c, err := js.Consumer(ctx, "work", "workers")
	if err != nil {
		return err
	}
	q.streams = append(q.streams, js)
	q.consumers = append(q.consumers, c)
	return nil
}

func (q *natsQueue) send(ctx context.Context, worker int, bodies [][]byte) error {
	var all errgroup.Group
	for _, body := range bodies {
		all.Go(func() error {
			_, err := q.streams[worker].Publish(ctx, "work", body)
			return err
		})
	}
	return all.Wait()
}

func (q *natsQueue) work(ctx context.Context, worker, most int) (got int, _ error) {
	batch, err := q.consumers[worker].Fetch(most)
	if err != nil {
		return 0, err
	}

	var all errgroup.Group
	for m := range batch.Messages() {
		got++
		all.Go(func() error { return m.DoubleAck(ctx) })
	}
	return got, errors.Join(all.Wait(), batch.Error())
}
