package channelrestore

import (
	"context"
	"fmt"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/spec"
	"penstock/node/storage/backup/salvage"
)

const (
	sourcePausedWarning  = "source %s is paused, and starts like a new one; check where it should start, and then run `penstock source resume`"
	emitterPausedWarning = "emitter %s stays paused until `penstock emitter resume`"
)

// lossWarnings lists what the restore does not bring back.
func lossWarnings(old *salvage.Channel) (warnings []string) {
	for _, e := range old.Emitters {
		if e.Pending > 0 && (e.Spec.Kind == spec.KindPlugin || e.Spec.IdempotentBy == spec.ByBatchID) {
			warnings = append(warnings, fmt.Sprintf("the deliveries of emitter %s get new batch ids and sequence numbers, "+
				"so its destination may not recognize an attempt from just before the deletion as a duplicate", e.Emitter))
		}
	}

	for _, name := range old.UnfinishedJobs() {
		warnings = append(warnings, fmt.Sprintf("job %s was unfinished and is not restored", name))
	}
	return warnings
}

// stateWarnings lists the sources and emitters that need the operator's attention. It asks the cluster, because the
// channel may be from an earlier run, or somebody may have created it.
func (r *Restore) stateWarnings(ctx context.Context, old *salvage.Channel) ([]string, error) {
	progress, err := r.Client.RestoreProgress(ctx, r.Channel)
	if client.NotFound(err) || progress.Placeholder {
		return plannedWarnings(old), nil
	}
	if err != nil {
		return nil, err
	}

	sources, err := r.Client.Sources(ctx, r.Channel)
	if err != nil {
		return nil, err
	}
	var warnings []string
	for _, source := range sources {
		if source.State == apitype.EmitterPaused {
			warnings = append(warnings, fmt.Sprintf(sourcePausedWarning, source.Name))
		} else if !source.Removed {
			warnings = append(warnings, fmt.Sprintf("source %s is not paused, and has started like a new one; check where it has started", source.Name))
		}
	}

	ledger, err := r.Client.Ledger(ctx, r.Channel)
	if err != nil {
		return nil, err
	}
	for _, e := range ledger.Emitters {
		if e.Paused {
			warnings = append(warnings, fmt.Sprintf(emitterPausedWarning, e.Emitter))
		}
	}
	return append(warnings, changeWarnings(old)...), nil
}

// plannedWarnings is stateWarnings for a dry run, when the channel does not exist yet.
func plannedWarnings(old *salvage.Channel) (warnings []string) {
	for _, source := range old.Spec.Sources {
		warnings = append(warnings, fmt.Sprintf(sourcePausedWarning, source.Name))
	}
	for _, name := range old.ToPause() {
		warnings = append(warnings, fmt.Sprintf(emitterPausedWarning, name))
	}
	return append(warnings, changeWarnings(old)...)
}

// changeWarnings describes the changes that the channel was in the middle of, and that a restore can't continue.
func changeWarnings(old *salvage.Channel) (warnings []string) {
	restored, undrained := old.RestoredSpec()
	if restored.Order != old.Spec.Order {
		warnings = append(warnings, "the backlog has events from before a change of the order keys, so it needs order: total, "+
			"which sends one batch at a time; apply your file to order by key again")
	}
	for _, b := range old.Successors() {
		warnings = append(warnings, fmt.Sprintf("emitter %s replaces %s, so to keep the order, it must be paused until %[2]s has no pending events",
			b.Emitter, b.Awaited))
	}

	for _, name := range undrained {
		warnings = append(warnings, fmt.Sprintf("emitter %s was draining, but cannot drain during a restore; apply your file to drain it again", name))
	}
	return warnings
}
