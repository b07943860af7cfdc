package owner

import (
	"context"

	"penstock/fsm"
)

// Sources runs source plugins.
type Sources interface {
	// Run runs the source until ctx ends. It returns once the plugin has stopped.
	Run(ctx context.Context, info fsm.SourceInfo)
}

// task is the work of one runner: an emitter or a source, with the settings that it had at the start.
type task interface {
	// run works until ctx ends, and reports whether it left outcomes that are not committed.
	run(ctx context.Context) (uncommitted bool)
	// current reports whether the settings still hold. It may be called during run.
	current() bool
}

// taskOf returns the task for an ownership. It returns false if the epoch has ended, or if the emitter has been paused or
// resumed since.
func (r *Runners) taskOf(o fsm.Ownership) (task, bool) {
	if o.Kind == fsm.KindSource {
		info, ok := r.deps.Machine.Source(o.Ref.EmitterIndex)
		return sourceTask{&r.deps, info}, ok && info.Epoch == o.Epoch
	}
	info, ok := r.deps.Machine.Emitter(o.Ref)
	return emitterTask{r, info, newSettings(r.deps.Machine, info)}, ok && info.Epoch == o.Epoch && info.Paused == o.Paused
}

type emitterTask struct {
	runners  *Runners
	info     fsm.EmitterInfo
	settings *settings
}

func (t emitterTask) run(ctx context.Context) bool { return t.runners.keepRunning(ctx, t.info) }

func (t emitterTask) current() bool { return !t.settings.outdated() }

type sourceTask struct {
	deps *Deps
	info fsm.SourceInfo
}

// run reports false, because the next owner reads an uncommitted batch again.
func (t sourceTask) run(ctx context.Context) bool {
	t.deps.Sources.Run(ctx, t.info)
	return false
}

func (t sourceTask) current() bool {
	now, ok := t.deps.Machine.Source(t.info.Index)
	return ok && now.Revision == t.info.Revision
}
