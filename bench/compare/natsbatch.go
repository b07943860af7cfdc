package main

import (
	"context"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/synadia-io/orbit.go/jetstreamext"
)

// NATS has two ways to publish in batches. Which one is faster depends on the sync setting, so both are measured.
const (
	fastBatches   = "fast batches"
	atomicBatches = "atomic batches"
)

const natsTimeout = time.Minute

// batchRow has as many messages in flight as Penstock's 10 requests of 100 events.
func batchRow(mode, payload string) row {
	return row{
		name:     fmt.Sprintf("10 %s of 100, %s", mode, payload),
		inFlight: 10,
		batch:    100,
		payload:  payload,
		mode:     mode,
	}
}

// publishAtomic sends batches that NATS stores completely or not at all, as Penstock does with a request.
func publishAtomic(ctx context.Context, js jetstream.JetStream, r row, d time.Duration) (sent, error) {
	next := r.payloads()
	flow := jetstreamext.BatchFlowControl{AckTimeout: natsTimeout} // no extra round trip for the first message
	return window(ctx, r, d, func() (func() error, error) {
		messages := make([]*nats.Msg, r.batch)
		for i := range messages {
			messages[i] = &nats.Msg{Subject: subject, Data: next()}
		}

		done := make(chan error, 1)
		go func() {
			_, err := jetstreamext.PublishMsgBatch(ctx, js, messages, flow)
			done <- err
		}()
		return func() error { return <-done }, nil
	})
}

// publishFast sends one stream of messages, and NATS acknowledges every r.batch of them. Latency is the time
// from the first message of such a group until the publisher sees its acknowledgement.
func publishFast(ctx context.Context, js jetstream.JetStream, r row, d time.Duration) (sent, error) {
	publisher, err := jetstreamext.NewFastPublisher(js, jetstreamext.FastPublishFlowControl{
		Flow:               uint16(r.batch),
		MaxOutstandingAcks: uint16(r.inFlight),
		AckTimeout:         natsTimeout,
	})
	if err != nil {
		return sent{}, err
	}

	next := r.payloads()
	watch := startStopwatch()
	var began []time.Time // one for each group
	for n, acked := 0, 0; ctx.Err() == nil && time.Since(watch.began) < d; n++ {
		if n%r.batch == 0 {
			began = append(began, time.Now())
		}
		ack, err := publisher.Add(subject, next())
		if err != nil {
			return sent{}, err
		}

		for ; acked < int(ack.AckSequence)/r.batch; acked++ {
			watch.record(began[acked])
		}
	}

	last, err := publisher.Commit(ctx, subject, next())
	if err != nil {
		return sent{}, err
	}
	return watch.stop(int64(last.BatchSize)), nil
}
