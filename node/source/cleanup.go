package source

import (
	"bytes"
	"context"
	"slices"
	"time"

	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/ctxtime"
)

const (
	// cleanupFor is how long after its removal the cleanup of a source is tried. The other system may be gone for good.
	cleanupFor = time.Hour
	// minCleanup gives a late owner its chance too.
	minCleanup = time.Minute
)

// cleanUp lets the plugin release its resources upstream, and then drops the source from the state. It reports
// whether it gave up on the plugin.
func (r *runner) cleanUp(ctx context.Context) (abandoned bool) {
	left := time.Unix(0, r.info.RemovedAt).Add(cleanupFor).Sub(r.Cluster.Now())
	trying, cancel := context.WithTimeout(ctx, max(left, minCleanup))
	defer cancel()
	cleaned := r.repeat(trying, func(ctx context.Context, p Plugin) error {
		if slices.ContainsFunc(r.Machine.Sources(), r.sharesUpstream) {
			r.Logger.Warn("source not cleaned up upstream, because another source has the same configuration")
			return nil
		}
		return p.Cleanup(ctx)
	})
	if ctx.Err() != nil {
		return false
	}
	if !cleaned {
		r.Logger.Error("gave up the cleanup of a removed source; release its resources upstream by hand", "error", r.health().Error)
	}
	forget := command.Encode(command.SourceForget{Source: r.info.Index, Revision: r.info.Revision})
	for {
		if _, err := r.propose(ctx, forget); err == nil || !ctxtime.Sleep(ctx, retryPause) {
			return !cleaned
		}
	}
}

// sharesUpstream reports whether other may use the same resources, as it does after a source was renamed.
func (r *runner) sharesUpstream(other fsm.SourceInfo) bool {
	return !other.Removed && bytes.Equal(other.Spec.Plugin.Config, r.info.Spec.Plugin.Config)
}
