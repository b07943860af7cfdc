package factory

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"penstock/emit/sink"
	"penstock/emit/target"
	"penstock/event"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/internal/vfs"
)

// TestEventType marks the event of a test, so that a receiver can ignore it.
const TestEventType = "penstock.test"

// TestEvent returns the event of a test. eventType and data, which is JSON, have defaults.
func TestEvent(id, eventType string, data []byte) event.Event {
	if len(data) == 0 {
		data = []byte(`{"test":true}`)
	}
	return event.Event{
		ID:              id,
		Source:          "/penstock/test",
		Type:            cmp.Or(eventType, TestEventType),
		Time:            time.Now().UTC().Format(time.RFC3339Nano),
		DataContentType: "application/json",
		DataKind:        event.DataJSON,
		Data:            data,
	}
}

// Try tests the destination of a webhook, file or stdout emitter. A webhook gets one request, with the event test.
// Nothing is written to the others. The result always has a reason. The emitter's throttle does not learn of it.
func Try(ctx context.Context, e spec.Emitter, deps Deps, test event.Event) sink.Result {
	switch e.Kind {
	case spec.KindWebhook:
		return tryWebhook(ctx, e, deps, test)
	case spec.KindQueue:
		return sink.Result{OK: true, Reason: "a queue has no destination; its workers connect to node.sqs"}
	case spec.KindFile:
		return tryDirectory(e, deps)
	}
	return sink.Result{OK: true, Reason: "it writes to the node's standard output"}
}

// unleased is a lease that is always valid. A test needs no real lease, because it delivers no event from the log.
type unleased struct{}

func (unleased) Valid() bool { return true }

func tryWebhook(ctx context.Context, e spec.Emitter, deps Deps, test event.Event) sink.Result {
	deps.forTest = true
	s, err := NewSink(e, deps)
	if err != nil {
		return sink.Result{Class: delivery.ClassPermanent, Reason: err.Error()}
	}
	defer s.Close() // it only drops idle connections

	permit, _ := target.New(s, unleased{}, target.Config{Emitter: e}).Admit(time.Now(), target.Request{Kind: target.Manual})
	sent := permit.Send(ctx, &sink.Batch{ID: test.ID, Deliveries: []sink.Delivery{{Event: test}}})
	permit.End(time.Now(), sent)

	switch {
	case sent.OK:
		sent.Reason = fmt.Sprint("the destination responded with ", sent.Status)
	case ctx.Err() != nil && sent.Class != delivery.ClassAuth: // that reason names the token server
		sent.Reason = "no response in time"
	}
	return sent.Result
}

func tryDirectory(e spec.Emitter, deps Deps) sink.Result {
	dir, err := deps.directoryOf(e)
	if err != nil {
		return sink.Result{Class: delivery.ClassPermanent, Reason: err.Error()}
	}

	info, err := cmp.Or[vfs.FS](deps.FS, vfs.OS).Stat(dir)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return sink.Result{OK: true, Reason: dir + " does not exist yet; the emitter creates it"}
	case err != nil:
		return sink.Result{Class: delivery.ClassTransient, Reason: err.Error()}
	case !info.IsDir():
		return sink.Result{Class: delivery.ClassPermanent, Reason: dir + " is not a directory"}
	}
	return sink.Result{OK: true, Reason: dir + " is a directory; only a delivery shows whether it can be written"}
}
