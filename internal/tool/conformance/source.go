package conformance

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"penstock/plugin"
	"penstock/plugin/pluginv1"
)

// sourceSuite tests a source. It stands in for the node's log, by keeping the committed checkpoint and offsets.
type sourceSuite struct {
	*suite
	wait       time.Duration
	checkpoint []byte
	offsets    map[string]*plugin.Offset
}

func (s *sourceSuite) rules() []rule {
	s.offsets = map[string]*plugin.Offset{}
	return []rule{
		{"opens without a checkpoint", s.open},
		{"returns an uncommitted record again after a crash, with the same id", s.resendsUncommitted},
		{"resumes after an acknowledged record without a gap", s.resumes},
		{"returns an empty batch when it has no records", s.drains},
		{"stays healthy and stops when asked", s.stops},
		{"cleans up twice", s.cleansUp},
	}
}

func (s *sourceSuite) client() pluginv1.SourceClient { return pluginv1.NewSourceClient(s.process) }

func (s *sourceSuite) open(ctx context.Context) error {
	_, err := s.client().Open(ctx, &plugin.OpenSourceRequest{
		Instance:   s.process.Instance,
		Checkpoint: s.checkpoint,
		Offsets:    slices.Collect(maps.Values(s.offsets)),
	})
	return err
}

func (s *sourceSuite) crash(ctx context.Context) error {
	if err := s.restart(ctx); err != nil {
		return err
	}
	return s.open(ctx)
}

// readUntil reads batches, checks them against the protocol's limits, and returns the first one that done accepts. It
// commits nothing itself. records is the maximum size of a batch, and goal describes the awaited batch in the timeout
// error.
func (s *sourceSuite) readUntil(ctx context.Context, records int, goal string, done func(*plugin.SourceBatch) bool) (*plugin.SourceBatch, error) {
	for deadline := time.Now().Add(s.wait); time.Now().Before(deadline); {
		batch, err := s.client().Read(ctx, &plugin.ReadRequest{MaxRecords: uint32(records), MaxBytes: 1 << 20, MaxWaitMs: 100})
		if err != nil {
			return nil, err
		}

		switch {
		case len(batch.Records) > records:
			return nil, fmt.Errorf("%d records, but max_records is %d", len(batch.Records), records)
		case len(batch.Checkpoint) > pluginv1.MaxCheckpointBytes:
			return nil, fmt.Errorf("a checkpoint of %d bytes, more than %d", len(batch.Checkpoint), pluginv1.MaxCheckpointBytes)
		case slices.ContainsFunc(batch.Records, func(r *plugin.Record) bool { return r.Event.GetId() == "" }):
			return nil, errors.New("a record has no id")
		case done(batch):
			return batch, nil
		}
	}
	return nil, fmt.Errorf("%s did not come within %v", goal, s.wait)
}

// nextRecord returns the next batch that has a record. Like a node, it commits any batches without records that come first.
func (s *sourceSuite) nextRecord(ctx context.Context) (*plugin.SourceBatch, error) {
	var failed error
	batch, err := s.readUntil(ctx, 1, "a record (the suite needs two)", func(b *plugin.SourceBatch) bool {
		if len(b.Records) == 0 && proto.Size(b) > 0 {
			failed = s.commit(ctx, b)
		}
		return failed != nil || len(b.Records) > 0
	})
	return batch, errors.Join(failed, err)
}

func (s *sourceSuite) commit(ctx context.Context, b *plugin.SourceBatch) error {
	if len(b.Checkpoint) > 0 {
		s.checkpoint = b.Checkpoint
	}
	for _, o := range b.Offsets {
		s.offsets[o.Partition] = o
	}

	_, err := s.client().Ack(ctx, &plugin.AckRequest{Checkpoint: b.Checkpoint, Offsets: b.Offsets, Receipt: b.Receipt})
	return err
}

func sameID(a, b *plugin.Record) bool {
	return a.Event.Id == b.Event.Id && a.Event.Source == b.Event.Source
}

// expectAfterCrash crashes the plugin, and expects the record from the next process.
func (s *sourceSuite) expectAfterCrash(ctx context.Context, want *plugin.Record) error {
	if err := s.crash(ctx); err != nil {
		return err
	}

	_, err := s.readUntil(ctx, 100, fmt.Sprintf("the uncommitted record %.128q", want.Event.Id), func(b *plugin.SourceBatch) bool {
		return slices.ContainsFunc(b.Records, func(r *plugin.Record) bool {
			return sameID(r, want) && slices.Equal(r.Event.Data, want.Event.Data)
		})
	})
	return err
}

func (s *sourceSuite) resendsUncommitted(ctx context.Context) error {
	batch, err := s.nextRecord(ctx)
	if err != nil {
		return err
	}
	return s.expectAfterCrash(ctx, batch.Records[0])
}

// resumes reads ahead before the Ack. That catches a plugin that acknowledges all that it has read.
func (s *sourceSuite) resumes(ctx context.Context) error {
	if err := s.crash(ctx); err != nil {
		return err
	}

	first, err := s.nextRecord(ctx)
	if err != nil {
		return err
	}
	second, err := s.readUntil(ctx, 1, "a second record with an id of its own", func(b *plugin.SourceBatch) bool {
		return len(b.Records) > 0 && !sameID(b.Records[0], first.Records[0])
	})
	if err != nil {
		return err
	}

	if err := s.commit(ctx, first); err != nil {
		return err
	}
	return s.expectAfterCrash(ctx, second.Records[0])
}

func (s *sourceSuite) drains(ctx context.Context) error {
	_, err := s.readUntil(ctx, 1000, "an empty batch", func(b *plugin.SourceBatch) bool { return len(b.Records) == 0 })
	return err
}

func (s *sourceSuite) cleansUp(ctx context.Context) error {
	if err := s.restart(ctx); err != nil {
		return err
	}

	for range 2 {
		if _, err := s.client().Cleanup(ctx, s.process.Instance); err != nil {
			return err
		}
	}
	return nil
}
