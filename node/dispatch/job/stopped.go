package job

import (
	"context"

	"penstock/fsm"
	"penstock/internal/loop"
)

// ReportStops completes the jobs that ended while this node owned their emitter but wasn't running them, until ctx ends. It
// doesn't belong to an emitter's Run, because a paused emitter has none. A job that is running reports its own end.
func (s *Service) ReportStops(ctx context.Context) {
	failures := loop.Failures{Log: s.deps.Logger, Action: "report the end of a replay job"}
	for ctx.Err() == nil {
		changed := s.deps.Machine.SetupChanged()
		stopping := s.deps.Machine.StoppingJobs()
		for i := range stopping {
			failures.Note(ctx, s.reportStopped(ctx, &stopping[i]))
		}

		if len(stopping) > 0 {
			loop.SleepOrWake(ctx, pollInterval, changed)
			continue
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

func (s *Service) reportStopped(ctx context.Context, j *fsm.Job) error {
	// A run that begins after this check finds the job ended, and sends nothing.
	_, running := s.running.Load(j.ID)
	target, _ := s.deps.Machine.Emitter(j.TargetRef())
	if running || target.Owner != s.deps.NodeID {
		return nil
	}

	r := newReport(s.deps, j.ID, target.Epoch)
	r.Stopped = true
	return r.commit(ctx)
}
