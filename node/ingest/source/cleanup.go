package source

import (
	"bytes"
	"context"
	"encoding/json"
	"slices"
	"time"

	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/loop"
)

const (
	// cleanupTimeout is how long after its removal the cleanup of a source is tried. The other system may be gone for good.
	cleanupTimeout = time.Hour

	// minCleanup is the minimum time for which an owner tries, even if it got the source after cleanupTimeout had passed.
	minCleanup = time.Minute
)

// cleanUp lets the plugin release its resources upstream, and then drops the source from the state. It reports
// whether it gave up on the plugin.
func (r *runner) cleanUp(ctx context.Context) (abandoned bool) {
	left := time.Unix(0, r.info.RemovedAt).Add(cleanupTimeout).Sub(r.Cluster.Now())
	cleanupCtx, cancel := context.WithTimeout(ctx, max(left, minCleanup))
	defer cancel()

	cleaned := r.retry(cleanupCtx, func(ctx context.Context, p Plugin) error {
		sources := r.Machine.Sources()
		if slices.ContainsFunc(sources, r.sharesUpstream) {
			r.Logger.Warn("source not cleaned up upstream, because another source has the same configuration")
			return nil
		}
		if i := slices.IndexFunc(sources, r.namesSameSlot); i >= 0 {
			r.Logger.Warn("gave up the cleanup of a removed source, because another source names its slot; "+
				"drop the slot only if they read different servers", "slot", slotOf(r.info), "other", sources[i].Spec.Name)
			abandoned = true
			return nil
		}
		return p.Cleanup(ctx)
	})
	if ctx.Err() != nil {
		return false
	}

	if !cleaned {
		abandoned = true
		r.Logger.Error("gave up the cleanup of a removed source; release its resources upstream by hand", "error", r.health().message(true))
	}

	for r.forget(ctx) != nil && loop.Sleep(ctx, retryPause) {
	}
	return abandoned
}

// forget removes the source from the state. A rejection is final: the source is gone, or was declared again.
func (r *runner) forget(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, clusterTimeout)
	defer cancel()
	_, err := command.Commit[command.PlainResult](ctx, r.Cluster, command.SourceForget{Source: r.info.Index, Revision: r.info.Revision})
	return err
}

// sharesUpstream reports whether other may use the same resources, as it does after a source was renamed.
func (r *runner) sharesUpstream(other fsm.SourceInfo) bool {
	return !other.Removed && bytes.Equal(other.Spec.Plugin.Config, r.info.Spec.Plugin.Config)
}

// namesSameSlot reports whether another source uses the same replication slot. It ignores the server's address, because one
// server can have many. The plugin cannot decide this, because the other source may not have connected yet. That source
// would create the slot again, and miss the changes in between.
func (r *runner) namesSameSlot(other fsm.SourceInfo) bool {
	slot := slotOf(r.info)
	return !other.Removed && slot != "" && slot == slotOf(other)
}

// slotOf returns the name of the source's replication slot, or "".
func slotOf(source fsm.SourceInfo) string {
	var config struct{ Slot string }
	_ = json.Unmarshal(source.Spec.Plugin.Config, &config) // any other shape names no slot
	return config.Slot
}
