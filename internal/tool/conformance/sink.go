package conformance

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	"google.golang.org/protobuf/proto"

	"penstock/plugin"
	"penstock/plugin/pluginv1"
)

const schema = `{"type":"object","properties":{"id":{"type":"integer"},"text":{"type":"string"}},"required":["id"]}`

type sinkSuite struct {
	*suite
	seq   uint64
	first *plugin.SinkBatch
}

func (s *sinkSuite) rules() []rule {
	return []rule{
		{"opens, and prepares a schema twice if it prepares any", s.open},
		{"delivers a batch", s.delivers},
		{"takes a duplicate batch", s.takesDuplicate},
		{"takes a part of that batch after a crash", s.takesPartAfterCrash},
		{"takes concurrent batches", s.takesConcurrent},
		{"decides on each unusual event", s.decidesUnusual},
		{"stays healthy and stops when asked", s.stops},
	}
}

func (s *sinkSuite) open(ctx context.Context) error {
	if _, err := pluginv1.NewSinkClient(s.process).Open(ctx, s.process.Instance); err != nil {
		return err
	}
	if !s.description.PreparesSchemas {
		return nil
	}

	for range 2 {
		if _, err := pluginv1.NewSchemaClient(s.process).Prepare(ctx, &plugin.SchemaVersion{JsonSchema: []byte(schema)}); err != nil {
			return err
		}
	}
	return nil
}

// markBase makes the marks as large as a node's, which don't fit into 32 bits.
const markBase = 1 << 50

func (s *sinkSuite) newBatch(events int) *plugin.SinkBatch {
	batch := &plugin.SinkBatch{CompactionId: fmt.Sprintf("%x%08x", s.id.ClusterId[:12], s.seq)}
	for range events {
		s.seq++
		batch.Deliveries = append(batch.Deliveries, &plugin.Delivery{
			Seq:        markBase + s.seq,
			ChannelSeq: s.seq,
			Event: &plugin.Event{
				Id:              fmt.Sprintf("%s-%d", s.id.ClusterId, s.seq),
				Source:          "/conformance",
				Type:            "conformance.event",
				DataContentType: "application/json",
				DataKind:        plugin.DataJSON,
				Data:            fmt.Appendf(nil, `{"id":%d,"text":"grüße"}`, s.seq),
			},
		})
	}
	return batch
}

// expect delivers the batch, and fails at the first result that good rejects.
func (s *sinkSuite) expect(ctx context.Context, batch *plugin.SinkBatch, want string, good func(*plugin.Result) bool) error {
	response, err := pluginv1.NewSinkClient(s.process).Deliver(ctx, batch)
	if err != nil {
		return err
	}
	if err := response.Validate(batch); err != nil {
		return err
	}

	for i, r := range response.Results {
		if !good(r) {
			return fmt.Errorf("event %d: want %s, got %s", i, want, s.process.Text(r.String()).For(true))
		}
	}
	return nil
}

func (s *sinkSuite) expectStatus(ctx context.Context, batch *plugin.SinkBatch, want pluginv1.Status) error {
	return s.expect(ctx, batch, want.String(), func(r *plugin.Result) bool { return r.Status == want })
}

// expectDuplicate demands "already there" only from a sink with marks, because the others may be unable to tell.
func (s *sinkSuite) expectDuplicate(ctx context.Context, batch *plugin.SinkBatch) error {
	if s.description.Exactness == plugin.ExactnessTransaction {
		return s.expectStatus(ctx, batch, plugin.StatusAlreadyThere)
	}
	return s.expect(ctx, batch, "no failure", func(r *plugin.Result) bool { return r.Status != plugin.StatusFailed })
}

func (s *sinkSuite) delivers(ctx context.Context) error {
	s.first = s.newBatch(10)
	return s.expectStatus(ctx, s.first, plugin.StatusDelivered)
}

func (s *sinkSuite) takesDuplicate(ctx context.Context) error { return s.expectDuplicate(ctx, s.first) }

func (s *sinkSuite) takesPartAfterCrash(ctx context.Context) error {
	if err := s.restart(ctx); err != nil {
		return err
	}
	if err := s.open(ctx); err != nil {
		return err
	}

	part := proto.CloneOf(s.first)
	part.Deliveries = part.Deliveries[3:6]
	part.Partial = true
	part.Replay = true
	return s.expectDuplicate(ctx, part)
}

// takesConcurrent sends the oldest batch last. That catches a sink whose only mark is the highest sequence number.
func (s *sinkSuite) takesConcurrent(ctx context.Context) error {
	oldest := s.newBatch(2)

	errs := make([]error, 8)
	var all sync.WaitGroup
	for i := range errs {
		batch := s.newBatch(2)
		all.Go(func() { errs[i] = s.expectStatus(ctx, batch, plugin.StatusDelivered) })
	}
	all.Wait()

	return errors.Join(append(errs, s.expectStatus(ctx, oldest, plugin.StatusDelivered))...)
}

// decidesUnusual expects a final result for each of several unusual events. Together they exceed the 4 MiB that gRPC
// servers accept by default.
func (s *sinkSuite) decidesUnusual(ctx context.Context) error {
	batch := s.newBatch(10)
	for i, d := range batch.Deliveries {
		switch e := d.Event; i {
		case 0:
			e.DataKind, e.DataContentType, e.Data = plugin.DataNone, "", nil
		case 1:
			e.DataKind, e.DataContentType, e.Data = plugin.DataBinary, "application/octet-stream", []byte{0, 0xff, '\n'}
		case 2:
			e.DataKind, e.DataContentType, e.Data = plugin.DataText, "text/plain", []byte("two\nlines")
		case 3:
			e.Id += ` "';/é`
		default:
			e.Data = fmt.Appendf(nil, `{"id":%d,"text":%q}`, d.ChannelSeq, strings.Repeat("x", 800<<10))
		}
	}

	return s.expect(ctx, batch, "delivered, or permanent or poison with a reason", func(r *plugin.Result) bool {
		final := r.Failure == plugin.ClassPermanent || r.Failure == plugin.ClassPoison
		return r.Status == plugin.StatusDelivered || (r.Status == plugin.StatusFailed && final && r.Reason != "")
	})
}
