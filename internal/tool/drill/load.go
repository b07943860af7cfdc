package drill

import (
	"context"
	"fmt"
	"strings"
	"time"

	"penstock/client"
)

// The types of the drill's events.
const (
	valid   = "valid"
	invalid = "invalid"
)

const (
	requestEvents = 10
	requestPause  = 100 * time.Millisecond
)

// producer is the drill's own account of its events. Their ids are the numbers from 0 to acknowledged-1.
type producer struct {
	acknowledged uint64
	invalid      uint64 // the part that must end as poison
}

// send retries one request with the same ids until it is acknowledged, so no outcome stays unknown.
func (d *drill) send(ctx context.Context, eventType string) error {
	var events []string
	for i := range uint64(requestEvents) {
		id := d.producer.acknowledged + i
		events = append(events, fmt.Sprintf(`{"specversion":"1.0","id":"%d","source":"/drill","type":%q,"data":%q}`,
			id, eventType, payload(id)))
	}
	body := []byte("[" + strings.Join(events, ",") + "]")

	err := d.await(ctx, "an acknowledgement", func(ctx context.Context) error {
		_, err := d.cluster.Send(ctx, Name, body, "application/cloudevents-batch+json", client.SendOptions{})
		return err
	})
	if err != nil {
		return err
	}

	d.producer.acknowledged += requestEvents
	if eventType == invalid {
		d.producer.invalid += requestEvents
	}
	return nil
}

// payload returns 512 bytes that depend on the id.
func payload(id uint64) string { return strings.Repeat(fmt.Sprintf("%016x", id), 32) }

// underLoad sends events until fault returns, and describes that load. fault runs in another goroutine.
func (d *drill) underLoad(ctx context.Context, fault func(context.Context) error) (string, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	done := make(chan error, 1)
	go func() { done <- fault(ctx) }()

	before := d.producer.acknowledged
	var slowest time.Duration
	for {
		start := time.Now()
		if err := d.send(ctx, valid); err != nil {
			cancel()
			<-done
			return "", err
		}
		slowest = max(slowest, time.Since(start).Round(time.Millisecond))

		select {
		case err := <-done:
			return fmt.Sprintf("%d events meanwhile, slowest request %s", d.producer.acknowledged-before, slowest), err
		case <-time.After(requestPause):
		}
	}
}
