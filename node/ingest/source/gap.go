package source

import (
	"context"
	"fmt"
	"time"

	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/loop"
	"penstock/internal/untrusted"
	"penstock/plugin"
)

// gapPause is the wait before a gap is proposed again.
const gapPause = time.Second

// readToGap runs the source until ctx ends. At a gap it starts no more processes, because the next one might not
// notice it. An operator's decision begins a new revision, and so a new runner.
func (r *runner) readToGap(ctx context.Context) {
	var gap error
	found := !r.info.Gap.Open && r.retry(ctx, func(ctx context.Context, p Plugin) error {
		err := r.read(ctx, p)
		if plugin.IsGap(err) {
			gap = err
			err = nil
		}
		return err
	})

	if found {
		r.Logger.Error("source stopped at a gap: records may be missing", "error", untrusted.Reveal(gap))
		r.commitGap(ctx, untrusted.In(gap))
	}
	<-ctx.Done()
}

// commitGap proposes the gap until it is in the log, or the source has moved. It follows a changed spec, which must not
// hide the gap. The runner for that spec starts only after this one has returned.
func (r *runner) commitGap(ctx context.Context, text untrusted.Text) {
	c := command.SourceGap{
		Source:   r.info.Index,
		Epoch:    r.info.Epoch,
		Revision: r.info.Revision,
		Text:     string(text.Bytes()[:min(text.Len(), command.MaxGapBytes)]),
	}

	graceCtx, release := loop.WithGrace(ctx, r.Grace)
	defer release()

	for {
		callCtx, cancel := context.WithTimeout(graceCtx, clusterTimeout)
		result, err := command.Commit[command.PlainResult](callCtx, r.Cluster, c)
		cancel()
		if err == nil && result.Status == command.VersionMismatch {
			if err = r.catchUp(graceCtx); err == nil {
				now, _ := r.Machine.Source(c.Source)
				c.Revision = now.Revision
				if !now.Gap.Open {
					continue
				}
			}
		}
		if err == nil {
			return
		}

		r.setState(stateFailing, text.Quote(fmt.Errorf("records may be missing, and the cluster has not recorded that yet (%w)", err)))
		if !loop.Sleep(ctx, gapPause) {
			return
		}
	}
}

// describeGap says what may be missing and how to proceed. Only a consumer sees the plugin's own message.
func describeGap(info fsm.SourceInfo, consumer bool) string {
	what := "records may be missing"
	if text := untrusted.Stored([]byte(info.Gap.Text)).For(consumer); text != "" {
		what += ": " + text
	}
	return fmt.Sprintf(`%s. If the other system is repaired, run "penstock source retry %[2]s". To accept the loss, run "penstock source skip %[2]s"`,
		what, info.Channel+"/"+info.Name)
}
