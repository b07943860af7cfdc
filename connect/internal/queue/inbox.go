// Package queue has the parts that the connectors for message queues share. Such systems receive and acknowledge
// single messages, while the node works in batches.
package queue

import (
	"context"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"penstock/plugin"
)

// linger is how long a batch waits for more messages after the first one arrives.
const linger = 10 * time.Millisecond

// Inbox passes events from a source's goroutines to its Read. T is the note that the source keeps with each event.
// An inbox has no buffer, so a node that stops reading stops the goroutines.
type Inbox[T any] struct {
	ctx      context.Context
	arrivals chan arrival[T]
}

type arrival[T any] struct {
	event *plugin.Event
	note  T
}

// NewInbox returns an inbox that works until ctx ends. Take then returns the cause.
func NewInbox[T any](ctx context.Context) Inbox[T] { return Inbox[T]{ctx, make(chan arrival[T])} }

// Put waits until the event is taken or the inbox ends. It is safe for concurrent use.
func (in Inbox[T]) Put(e *plugin.Event, note T) {
	if in.ctx.Err() != nil {
		// An earlier event may have been dropped, so no later one may get through.
		return
	}

	select {
	case in.arrivals <- arrival[T]{e, note}:
	case <-in.ctx.Done():
	}
}

// Take returns the next records and their notes, or none after req.MaxWaitMs. The last record may exceed req.MaxBytes.
func (in Inbox[T]) Take(ctx context.Context, req *plugin.ReadRequest) (records []*plugin.Record, notes []T, err error) {
	timer := time.NewTimer(time.Duration(req.MaxWaitMs) * time.Millisecond)
	defer timer.Stop()

	for size := 0; len(records) < int(req.MaxRecords) && size < int(req.MaxBytes); {
		select {
		case a := <-in.arrivals:
			if len(records) == 0 {
				timer.Reset(linger)
			}
			records = append(records, &plugin.Record{Event: a.event})
			notes = append(notes, a.note)
			size += proto.Size(a.event)
		case <-timer.C:
			return records, notes, nil
		case <-in.ctx.Done():
			return nil, nil, context.Cause(in.ctx)
		case <-ctx.Done():
			return nil, nil, ctx.Err()
		}
	}
	return records, notes, nil
}

// Receipt packs the handles by which a source acknowledges messages. A handle must not contain a newline.
func Receipt(handles []string) []byte { return []byte(strings.Join(handles, "\n")) }

// Handles reverses Receipt.
func Handles(receipt []byte) []string {
	if len(receipt) == 0 {
		return nil
	}
	return strings.Split(string(receipt), "\n")
}
