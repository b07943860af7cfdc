package owner

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"sync/atomic"
	"time"

	"penstock/emit"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/loop"
	"penstock/internal/spec"
)

// A runner is built from one version of its emitter's settings, and is replaced only a moment after they have changed. One rule
// keeps later events and replays away from the old settings (P18): an outdated runner takes no new work. Its source gives it no
// further batches, its jobs make no further attempts, and an operator's request waits for its successor in Runners.Current.
//
// The rule needs no agreement between nodes. A node that can see an event or a job has applied every change before it, and a
// request catches up with the log first. The batches that a runner already has are left to it, because they hold only earlier
// events, and because stopping an at-most-once attempt that has been recorded would lose its events.

// settings are those that a runner was built from. They are safe for concurrent use.
type settings struct {
	machine *fsm.Machine
	// latest is the latest version of the emitter with these settings, which makes the next comparison cheap.
	latest atomic.Pointer[fsm.EmitterInfo]
}

func newSettings(m *fsm.Machine, info fsm.EmitterInfo) *settings {
	s := &settings{machine: m}
	s.latest.Store(&info)
	return s
}

// outdated reports whether the emitter has other settings by now. They can become current again, because a runner is not
// replaced if the change is undone at once. To be sure that the settings apply to some work, look at the work first.
func (s *settings) outdated() bool {
	latest := s.latest.Load()
	now, ok := s.machine.Emitter(latest.EmitterRef)
	if !ok || !sameSettings(*latest, now) {
		return true
	}

	if now.ChannelVersion != latest.ChannelVersion {
		s.latest.Store(new(now))
	}
	return false
}

// sameSettings reports whether a runner that was started with a also serves b. It must cover every part of the
// channel that runConfig uses.
func sameSettings(a, b fsm.EmitterInfo) bool {
	dueTimesMoved := a.Calendar.Revision != b.Calendar.Revision && (a.Spec.MayHaveDelayed() || a.Spec.ExpireAfter > 0)
	if a.Paused != b.Paused || a.Parking != b.Parking || dueTimesMoved {
		return false
	}
	if a.ChannelVersion == b.ChannelVersion {
		return true
	}

	sameChannel := a.Semantics == b.Semantics && a.Order == b.Order && a.OnKeyFailure == b.OnKeyFailure
	return sameChannel && reflect.DeepEqual(usedByRunner(a.Spec), usedByRunner(b.Spec))
}

// usedByRunner returns e without the settings that a runner never reads. A restart costs a queue a pass over its backlog.
func usedByRunner(e spec.Emitter) spec.Emitter {
	e.Start = "" // counts only when the emitter is created
	if e.Queue != nil {
		q := *e.Queue
		// The node that takes a request reads these from the latest spec.
		q.Lease = 0
		q.Wait = 0
		q.Body = ""
		q.SQS = nil
		e.Queue = &q
	}
	return e
}

// restartPoll is the interval at which a request checks whether its emitter has restarted.
const restartPoll = 5 * time.Millisecond

// errRestarting means that an emitter is about to run on this node with its present settings.
var errRestarting = errors.New("the emitter is restarting")

// Current returns the control of an emitter that runs on this node with the settings in this node's state, so the caller should
// catch up with the log first. It waits for a restart until ctx ends, but fails at once if the emitter belongs to another node, is
// paused, or cannot run. It is safe for concurrent use.
func (r *Runners) Current(ctx context.Context, ref delivery.EmitterRef) (*emit.Control, error) {
	for {
		control, err := r.current(ref)
		if !errors.Is(err, errRestarting) || !loop.Sleep(ctx, restartPoll) {
			return control, err
		}
	}
}

// current is Current without the wait.
func (r *Runners) current(ref delivery.EmitterRef) (*emit.Control, error) {
	e, exists := r.deps.Machine.Emitter(ref)
	c := r.controls.get(ref)

	// A runner that was stopped for a change is replaced even if that change has been undone since.
	isCurrent := c.started != nil && !closed(c.stopped) && c.started.Epoch == e.Epoch && sameSettings(*c.started, e)

	staysHere := exists && e.Owner == r.deps.NodeID && e.NextOwner == "" && !closed(r.hurry)
	willRun := staysHere && (!e.Paused || e.Spec.Queue != nil)
	switch {
	case isCurrent && c.run != nil:
		return c.run, nil
	case isCurrent || !willRun:
		return nil, fmt.Errorf("the emitter is not running on %s; if this lasts, `penstock status` shows why", r.deps.NodeID)
	}
	return nil, fmt.Errorf("%w on %s; try again", errRestarting, r.deps.NodeID)
}

func closed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
