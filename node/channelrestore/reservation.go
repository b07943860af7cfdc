package channelrestore

import (
	"context"
	"time"

	"penstock/client/apitype"
)

// releaseTimeout limits how long a failed or interrupted run tries to end its reservation.
const releaseTimeout = 10 * time.Second

// reserve asks the cluster to respond to the channel's producers with 503 instead of 404. If the channel exists, only
// cancellations are held back.
func (r *Restore) reserve(ctx context.Context) error {
	if r.DryRun {
		return nil
	}

	progress, err := r.begin(ctx, apitype.RestoreRequest{})
	if err != nil {
		return err
	}

	if progress.Holds {
		r.Terminal.Notef("producers of %s get 503 for now, which they should retry", r.Channel)
	} else if progress.ID == "" {
		r.Terminal.Notef("warning: %s exists already, so cancellations since it was created have missed the events in the backup; "+
			"further ones get 503 until the restore ends", r.Channel)
	}
	return nil
}

// release ends the reservation of an existing channel after a failure, because the restore may have been a mistake. It tells
// the operator if producers still have to wait.
func (r *Restore) release(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
	defer cancel()

	progress, err := r.Client.RestoreProgress(ctx, r.Channel)
	if err == nil && progress.ID == "" && !progress.Placeholder {
		progress, err = r.begin(ctx, apitype.RestoreRequest{Release: true})
	}

	if err != nil {
		r.Terminal.Notef("Producers of %s may get 503 until you run this command again.", r.Channel)
	} else if progress.Holds || progress.Copied < progress.Total {
		r.Terminal.Notef("Producers of %s may get 503 until you run this command again. To give up, delete the channel.", r.Channel)
	}
}

func (r *Restore) begin(ctx context.Context, request apitype.RestoreRequest) (progress apitype.RestoreProgress, err error) {
	request.AllowReorder = r.AllowReorder
	request.Reason = r.Reason
	err = r.Retry.Do(ctx, func() (err error) {
		progress, err = r.Client.BeginRestore(ctx, r.Channel, request)
		return err
	})
	return progress, err
}
