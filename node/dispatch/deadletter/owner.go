package deadletter

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"penstock/emit"
	"penstock/emit/replay"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/loop"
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
// not be running here. If it moves during the replay, the state machine rejects the claims.
func (s *Service) replayHere(ctx context.Context, q request) ([]emit.ReplayStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, min(max(q.Within, time.Millisecond), maxReplayTimeout))
	defer cancel()

	// This node may not have applied the intent, the dead letters or a change of the emitter's settings yet.
	if _, err := s.deps.Cluster.ReadIndex(ctx); err != nil {
		return statusForAll(q.IDs, emit.ReplayNotSent, err.Error()), nil
	}

	running, err := s.awaitOwned(ctx, q.Ref)
	if err != nil {
		return statusForAll(q.IDs, emit.ReplayNotSent, err.Error()), nil
	}
	statuses, err := s.replayWith(ctx, running, q)
	if err != nil {
		return nil, err
	}

	// If the emitter has restarted meanwhile, its next runner sends what the last one has left.
	requested := q.IDs
	for {
		if !slices.ContainsFunc(statuses, func(st emit.ReplayStatus) bool { return st.State == emit.ReplayNotSent }) {
			return statuses, nil
		}

		// Without a next runner, the statuses already say why these letters were not sent.
		next, err := s.awaitOwned(ctx, q.Ref)
		if err != nil || next == running {
			return statuses, nil
		}
		running = next

		q.IDs = leftOver(statuses, s.lanesOf(ctx, requested))
		if len(q.IDs) == 0 {
			return statuses, nil
		}
		later, err := s.replayWith(ctx, running, q)
		if err != nil {
			return nil, err
		}
		for i := range statuses {
			if at := slices.Index(q.IDs, statuses[i].ID); at >= 0 {
				statuses[i] = later[at]
			}
		}
	}
}

// replayWith gives a request to one runner of its emitter.
func (s *Service) replayWith(ctx context.Context, running *owned, q request) ([]emit.ReplayStatus, error) {
	claim := replay.Claim{Force: q.Force, IgnoreFilter: q.IgnoreFilter}
	copy(claim.ID[:], q.Intent)
	statuses, err := running.r.Replay(ctx, claim, q.IDs, q.DryRun)

	// An id can also name a stuck batch, which is still pending, so the emitter's Run has to send it.
	s.retryStuck(ctx, running, q, statuses)
	return statuses, err
}

// startPoll is the interval at which a request checks whether the replays of a new runner have started.
const startPoll = 5 * time.Millisecond

// awaitOwned returns the emitter once it runs on this node with its present settings, and takes replays.
func (s *Service) awaitOwned(ctx context.Context, ref delivery.EmitterRef) (*owned, error) {
	for {
		// A paused queue runs, but never takes replays.
		if detail := s.pausedOf(fsm.EmitterInfo{EmitterRef: ref}); detail != "" {
			return nil, errors.New(detail)
		}

		control, err := s.deps.Current(ctx, ref)
		if err != nil {
			return nil, err
		}

		s.mu.Lock()
		running := s.mu.owned[ref]
		s.mu.Unlock()
		if running != nil && running.deps.Control == control {
			return running, nil
		}

		if !loop.Sleep(ctx, startPoll) {
			return nil, errors.New("the emitter is still starting on " + s.deps.NodeID + "; try again")
		}
	}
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
