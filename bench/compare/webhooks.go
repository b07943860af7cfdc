package main

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"

	"penstock/client"
	"penstock/internal/testkit/wait"
)

// webhookRow is the whole trip from the callers of a client library to one destination.
type webhookRow struct {
	singleRun
	traffic traffic
}

// compareWebhooks measures the usual way to deliver events, to a plain webhook and to one with TLS and a signature.
func compareWebhooks(ctx context.Context, o options) (string, error) {
	plain := newDestination()
	defer plain.server.Close()
	secure, err := newSecureDestination(o.dir)
	if err != nil {
		return "", err
	}
	defer secure.server.Close()

	newRow := func(name string, d *destination) webhookRow {
		run := singleRun{
			outboxRun: outboxRun{options: o, destination: d},
			claims:    map[string]int{},
			nodeEnv:   secure.nodeEnv(),
		}
		return webhookRow{run, traffic{name: name, producers: 64, batch: 1, claims: flatOut.claims}}
	}
	rows := []webhookRow{newRow("client library", plain), newRow("client library, TLS and signed", secure)}

	var r results
	var ratios []ratio
	for _, row := range rows {
		if err := eachRound(o, func(round int) error { return row.round(ctx, round, &r) }); err != nil {
			return "", fmt.Errorf("%s: %w", row.traffic.name, err)
		}

		name := toWebhook(row.traffic)
		for _, rival := range []string{theOutbox, theNATS} {
			ratios = append(ratios, r.against(rival, name+cpuPerEvent), r.against(rival, name+perSecond))
		}
	}
	ratios = append(ratios, r.againstOld()...)
	return turnsCaption(o) + ratioTable(ratios) + "\n" + r.table(theOutbox, theNATS), nil
}

// round measures the row on new clusters. The callers of Penstock share one producer.
func (w webhookRow) round(ctx context.Context, round int, r *results) error {
	var contenders []contender
	for _, b := range w.builds(round) {
		c, err := w.startBuild(ctx, b)
		if err != nil {
			return err
		}
		defer c.close()

		_, path, err := w.ownedRoutes(ctx, c)
		if err != nil {
			return err
		}
		producer := c.leader.Producer(path.channel, outboxSource, client.ProducerOptions{})
		defer producer.Close(ctx)

		path.send = func(ctx context.Context, events [][]byte) error {
			_, err := producer.Send(ctx, client.Event{Type: outboxType, Data: json.RawMessage(events[0])})
			return err
		}
		contenders = append(contenders, w.destination.contender(ctx, b.setup, w.traffic, path))
	}

	return w.withNATS(ctx, func(path route) error {
		contenders = append(contenders, w.destination.contender(ctx, theNATS, w.traffic, path))
		return w.againstOutbox(ctx, r, w.traffic, contenders)
	})
}

// natsConsumer is the name of the pull consumer that the NATS worker reads.
const natsConsumer = "webhooks"

// withNATS runs NATS and a worker during use. All callers share one connection to the stream's leader, which the worker reads
// from too.
func (w webhookRow) withNATS(ctx context.Context, use func(route) error) error {
	system := &natsSystem{always: true}
	return withCluster(w.options, system, func() error {
		conn, js, err := system.leader(w.traffic.producers)
		if err != nil {
			return err
		}
		defer conn.Close()

		err = wait.Poll(time.Minute, "a consumer", func() error {
			_, err := js.CreateConsumer(ctx, stream, jetstream.ConsumerConfig{Durable: natsConsumer})
			return err
		})
		if err != nil {
			return err
		}

		worker, err := startPeer(w.dir, "nats-worker", "nats-worker", conn.ConnectedUrl(), w.destination.url, w.destination.caFile)
		if err != nil {
			return err
		}
		defer worker.Kill()

		publish := func(ctx context.Context, events [][]byte) error {
			_, err := js.Publish(ctx, subject, events[0])
			return err
		}
		return use(route{send: publish, servers: append(system.processes(), worker)})
	})
}

// runNATSWorker posts each message of the consumer to the endpoint. It returns only after an error.
func runNATSWorker(server string, to endpoint) error {
	webhook, err := newSender(to)
	if err != nil {
		return err
	}

	conn, err := nats.Connect(server)
	if err != nil {
		return err
	}
	defer conn.Close()
	js, err := jetstream.New(conn)
	if err != nil {
		return err
	}

	requests, ctx := errgroup.WithContext(context.Background())
	requests.SetLimit(webhooksInFlight)
	consumer, err := js.Consumer(ctx, stream, natsConsumer)
	if err != nil {
		return err
	}
	consuming, err := consumer.Consume(func(m jetstream.Msg) {
		requests.Go(func() error { return forward(ctx, m, webhook) })
	})
	if err != nil {
		return err
	}
	defer consuming.Stop()

	<-ctx.Done()
	return context.Cause(ctx)
}

// forward posts one message, and acknowledges it without waiting for the server's confirmation.
func forward(ctx context.Context, m jetstream.Msg, webhook sender) error {
	meta, err := m.Metadata()
	if err != nil {
		return err
	}
	if err := webhook.post(ctx, message{meta.Sequence.Stream, meta.Timestamp, m.Data()}); err != nil {
		return err
	}
	return m.Ack()
}
