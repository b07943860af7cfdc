package channelrestore

import (
	"context"
	"fmt"
	"slices"
	"time"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/spec"
	"penstock/node/storage/backup/salvage"
)

// A batch of restored events ends at either limit.
const (
	batchBytes  = 512 << 10
	batchEvents = 1000
)

// checkTarget fails if someone has created the channel again, and that channel cannot take the deliveries.
func (r *Restore) checkTarget(ctx context.Context, old *salvage.Channel, report *Report) error {
	progress, err := r.Client.RestoreProgress(ctx, r.Channel)
	if client.NotFound(err) || progress.Placeholder {
		return nil
	}
	if err != nil {
		return err
	}

	if progress.ID != "" && progress.ID != old.RestoreID() {
		return fmt.Errorf("channel %s has been restored from another moment, so this one could send deliveries twice; "+
			"use the same flags as before, or delete the channel first", r.Channel)
	}
	report.Earlier = progress.Copied

	live, err := r.Client.Channel(ctx, r.Channel)
	if err != nil {
		return err
	}
	if live.Index == old.Index {
		return fmt.Errorf("channel %s has not been deleted since that moment, so it still has its deliveries; to send events again, use `penstock replay`", r.Channel)
	}

	liveSpec, err := spec.ParseOutline(live.Spec)
	if err != nil {
		return err
	}
	finished := progress.ID != "" && progress.Copied == progress.Total
	if finished {
		return nil
	}
	if liveSpec.Order != spec.OrderNone && live.Accepted > progress.Copied && !r.AllowReorder {
		return fmt.Errorf("channel %s is ordered and has new events, which would come before the restored ones; pass --allow-reorder to accept that", r.Channel)
	}

	for _, e := range report.Emitters {
		takesCopies := func(have spec.Emitter) bool { return have.Name == e.Name && !have.Draining }
		if e.Restored > 0 && !slices.ContainsFunc(liveSpec.Emitters, takesCopies) {
			return fmt.Errorf("emitter %s had %d pending deliveries, but is missing or draining in the new channel; add it, and run this command again",
				e.Name, e.Restored)
		}
	}
	return nil
}

// copyDeliveries sends the pending deliveries to the cluster. It returns nil only once the cluster reports that it has
// committed all of them.
func (r *Restore) copyDeliveries(ctx context.Context, old *salvage.Channel, report *Report) error {
	restored, _ := old.RestoredSpec()
	request := apitype.RestoreRequest{
		ID:     old.RestoreID(),
		Moment: fmt.Sprintf("index %d at %s", report.Index, report.At.Format(time.RFC3339Nano)),
		Spec:   restored.Canonical(),
		Total:  report.Total,
		Paused: old.ToPause(),
	}

	progress, err := r.begin(ctx, request)
	if err != nil {
		return err
	}
	report.Earlier = progress.Copied

	bar := r.Terminal.NewBar()
	defer bar.End()
	batches := &sender{client: r.Client, retry: r.Retry, channel: r.Channel, progress: progress}

	var seen uint64
	err = old.Copies(ctx, func(e apitype.RestoredEvent) error {
		// Skip the events that the cluster already has.
		seen++
		if seen <= batches.progress.Copied {
			return nil
		}

		bar.Show(batches.progress.Copied, report.Total, fmt.Sprintf("restored %d of %d events", batches.progress.Copied, report.Total))
		return batches.add(ctx, e)
	})
	if err != nil {
		return err
	}
	if err := batches.flush(ctx); err != nil {
		return err
	}

	if batches.progress.Copied != report.Total || batches.progress.Holds {
		return fmt.Errorf("the cluster has only %d of %d events; run this command again", batches.progress.Copied, report.Total)
	}
	return nil
}

// sender sends events in batches. Each batch continues from the progress that the cluster last reported.
type sender struct {
	client   *client.Client
	retry    client.Retry
	channel  string
	progress apitype.RestoreProgress

	unsent      []apitype.RestoredEvent
	unsentBytes int
}

func (s *sender) add(ctx context.Context, d apitype.RestoredEvent) error {
	s.unsent = append(s.unsent, d)
	s.unsentBytes += len(d.Event)
	if s.unsentBytes < batchBytes && len(s.unsent) < batchEvents {
		return nil
	}
	return s.flush(ctx)
}

func (s *sender) flush(ctx context.Context) error {
	if len(s.unsent) == 0 {
		return nil
	}

	batch := apitype.RestoreBatch{ID: s.progress.ID, Offset: s.progress.Copied, Events: s.unsent}

	var progress apitype.RestoreProgress
	err := s.retry.Do(ctx, func() (err error) {
		progress, err = s.client.RestoreEvents(ctx, s.channel, batch)
		return err
	})
	if err != nil {
		return fmt.Errorf("restore the events from %d of %d on: %w", batch.Offset+1, s.progress.Total, err)
	}
	if sent := batch.Offset + uint64(len(s.unsent)); progress.Copied < sent {
		return fmt.Errorf("the cluster has %d events after %d were sent; run this command again", progress.Copied, sent)
	}

	s.progress = progress
	s.unsent, s.unsentBytes = nil, 0
	return nil
}
