package deadletter

import (
	"context"
	"fmt"
	"strings"
	"time"

	"penstock/emit"
	"penstock/emit/replay"
	"penstock/fsm"
	"penstock/internal/delivery"
)

// RunReplays runs an emitter's scheduled and manual replays until ctx ends, and waits for them to finish. They
// share the emitter's target.
func (s *Service) RunReplays(ctx context.Context, info fsm.EmitterInfo, cfg emit.Config, deps emit.Deps) {
	r, err := replay.NewReplayer(ctx, replay.Config{Config: cfg, Scan: s.deps.Scan}, replay.Deps{
		Deps: deps,
		Letters: &replaySource{
			info:    info,
			nodeID:  s.deps.NodeID,
			machine: s.deps.Machine,
			reader:  s.deps.Reader,
			cluster: s.deps.Cluster,
			volume:  s.deps.Volume,
			log:     s.deps.Logger,
		},
		Gates: s.gates(info),
	})
	if err != nil {
		s.deps.Logger.Error("cannot start replays", "channel", info.Channel, "emitter", info.Emitter, "error", err)
		return
	}
	defer r.Close()

	// Start the grace period as soon as ctx ends, because r.Run waits for running attempts.
	defer context.AfterFunc(ctx, r.Close)()

	// Claims from before a restart in this epoch would make their letters look as if they were being replayed. Release them
	// before accepting requests.
	if !r.Prepare(ctx) {
		return
	}

	running := &owned{r: r, cfg: cfg, deps: deps}
	s.set(info.EmitterRef, running)
	defer s.unset(info.EmitterRef, running)
	r.Run(ctx)
}

// owned is an emitter that runs on this node.
type owned struct {
	r    *replay.Replayer
	cfg  emit.Config
	deps emit.Deps
}

// gates returns the rules for the dead letters of one emitter.
func (s *Service) gates(e fsm.EmitterInfo) replay.Gates {
	return replay.Gates{
		Paused: func() string { return s.pausedOf(e) },
		Choose: s.chooser(e.EmitterRef),
	}
}

func (s *Service) set(at delivery.EmitterRef, a *owned) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.owned[at] = a
}

func (s *Service) unset(at delivery.EmitterRef, a *owned) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.owned[at] == a {
		delete(s.mu.owned, at)
	}
}

// request is a replay of dead letters of one emitter, sent to its owner.
type request struct {
	Ref          delivery.EmitterRef `json:"ref"`
	Intent       []byte              `json:"intent"`
	IDs          []string            `json:"ids"`
	Force        bool                `json:"force,omitempty"`
	DryRun       bool                `json:"dry_run,omitempty"`
	IgnoreFilter bool                `json:"ignore_filter,omitempty"`
	Within       time.Duration       `json:"within"`
}

// maxReplayTimeout bounds how long an owner works on one request.
const maxReplayTimeout = 60 * time.Second

// replayHere replays dead letters on this node. The sender chose it from a state that may be out of date, so the emitter may
// not be running here. If it has moved and this node does not know yet, the state machine rejects the claim.
func (s *Service) replayHere(ctx context.Context, q request) ([]emit.ReplayStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, min(max(q.Within, time.Millisecond), maxReplayTimeout))
	defer cancel()

	s.mu.Lock()
	a := s.mu.owned[q.Ref]
	s.mu.Unlock()
	if a == nil {
		reason := "the emitter is not running on " + s.deps.NodeID + "; if this lasts, `penstock status` shows why"
		return statusForAll(q.IDs, emit.ReplayNotSent, reason), nil
	}

	claim := replay.Claim{Force: q.Force, IgnoreFilter: q.IgnoreFilter}
	copy(claim.ID[:], q.Intent)

	// This node may not have applied the intent or the dead letters yet.
	if _, err := s.deps.Cluster.ReadIndex(ctx); err != nil {
		return statusForAll(q.IDs, emit.ReplayNotSent, err.Error()), nil
	}

	all, err := a.r.Replay(ctx, claim, q.IDs, q.DryRun)

	// An id can also name a stuck batch, which is still pending, so the emitter's Run has to send it.
	s.retryStuck(ctx, a, q, all)
	return all, err
}

// UnknownEmitter returns an error that lists the emitters of c.
func UnknownEmitter(c fsm.ChannelInfo, name string) error {
	var names []string
	for _, e := range c.Spec.Emitters {
		// An emitter stays in the spec after it has drained.
		if e.Name == name && e.Draining {
			return fmt.Errorf("no such emitter %q: it has drained, and was removed from channel %s", name, c.Name)
		}
		names = append(names, e.Name)
	}
	if len(names) == 0 {
		names = []string{"none"}
	}
	return fmt.Errorf("no such emitter %.128q: channel %s has %s", name, c.Name, strings.Join(names, ", "))
}
