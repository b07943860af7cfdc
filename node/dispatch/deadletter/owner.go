package deadletter

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"penstock/emit"
	"penstock/fsm"
	"penstock/internal/delivery"
)

// RunReplays runs an emitter's scheduled and manual replays until ctx ends, and waits for them to finish. They
// share the emitter's target.
func (s *Service) RunReplays(ctx context.Context, info fsm.EmitterInfo, cfg emit.Config, deps emit.Deps) {
	rc := emit.ReplayConfig{Config: cfg, Scan: s.deps.Scan}
	rd := emit.ReplayDeps{Deps: deps, Letters: &replaySource{
		info: info, nodeID: s.deps.NodeID, machine: s.deps.Machine, reader: s.deps.Reader, cluster: s.deps.Cluster,
		volume: s.deps.Volume, log: s.deps.Logger,
	}, Paused: func() string { return s.pausedOf(info) }, Choose: s.chooser(info.EmitterRef, info.EmitterRef)}
	r, err := emit.NewReplayer(ctx, rc, rd)
	if err != nil {
		s.deps.Logger.Error("cannot start replays", "channel", info.Channel, "emitter", info.Emitter, "error", err)
		return
	}
	a := &replayers{r: r, cfg: rc, deps: rd, ctx: ctx}
	defer a.end()
	defer context.AfterFunc(ctx, a.end)() // start the grace period at once, because r.Run waits for running attempts
	if !r.Prepare(ctx) {
		return
	}
	at := info.EmitterRef
	s.set(at, a)
	defer s.unset(at, a)
	r.Run(ctx)
}

func (s *Service) set(at delivery.EmitterRef, a *replayers) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.replayers[at] = a
}

func (s *Service) unset(at delivery.EmitterRef, a *replayers) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.replayers[at] == a {
		delete(s.mu.replayers, at)
	}
}

// request is a replay of dead letters of one emitter, sent to its owner.
type request struct {
	ChannelIndex uint64        `json:"channel_index"`
	EmitterIndex uint64        `json:"emitter_index"`
	Intent       []byte        `json:"intent"`
	IDs          []string      `json:"ids"`
	Force        bool          `json:"force,omitempty"`
	DryRun       bool          `json:"dry_run,omitempty"`
	To           string        `json:"to,omitempty"` // an emitter of the same channel to send to instead
	Copy         bool          `json:"copy,omitempty"`
	IgnoreFilter bool          `json:"ignore_filter,omitempty"`
	Within       time.Duration `json:"within"`
}

// maxWithin bounds how long an owner works on one request.
const maxWithin = 60 * time.Second

func (s *Service) handle(ctx context.Context, _ string, body []byte) ([]byte, error) {
	var q request
	if err := json.Unmarshal(body, &q); err != nil {
		return nil, fmt.Errorf("replay request: %w", err)
	}
	all, err := s.replayHere(ctx, q)
	if err != nil {
		return nil, err
	}
	return json.Marshal(all)
}

// replayHere replays on this node, which must run the emitter.
func (s *Service) replayHere(ctx context.Context, q request) (all []emit.ReplayStatus, err error) {
	ctx, cancel := context.WithTimeout(ctx, min(max(q.Within, time.Millisecond), maxWithin))
	defer cancel()
	s.mu.Lock()
	a := s.mu.replayers[delivery.EmitterRef{ChannelIndex: q.ChannelIndex, EmitterIndex: q.EmitterIndex}]
	s.mu.Unlock()
	if a == nil {
		return statusForAll(q.IDs, emit.ReplayNotDelivered, "not sent: the emitter does not run on "+s.deps.NodeID+" now"), nil
	}
	claim := emit.Claim{Force: q.Force, IgnoreFilter: q.IgnoreFilter}
	copy(claim.ID[:], q.Intent)
	// This node may not have applied the intent or the dead letters yet.
	if _, err := s.deps.Cluster.ReadIndex(ctx); err != nil {
		return statusForAll(q.IDs, emit.ReplayNotDelivered, "not sent: "+err.Error()), nil
	}
	if q.To == "" {
		all, err = a.r.Replay(ctx, claim, q.IDs, q.DryRun)
	} else {
		all, err = s.replayTo(ctx, a, claim, q)
	}
	s.retryStuck(ctx, a, q, all)
	return all, err
}

// replayTo sends to another emitter of the channel. On success the dead letter counts as delivered, unless
// the request is for a copy.
func (s *Service) replayTo(ctx context.Context, a *replayers, claim emit.Claim, q request) ([]emit.ReplayStatus, error) {
	other, ok := s.deps.Machine.EmitterNamed(q.ChannelIndex, q.To)
	if !ok {
		c, _ := s.deps.Machine.ChannelByIndex(q.ChannelIndex)
		return statusForAll(q.IDs, emit.ReplayNotDelivered, "not sent: "+UnknownEmitter(c, q.To).Error()), nil
	}
	if q.Copy && other.EmitterRef == a.cfg.EmitterRef {
		return statusForAll(q.IDs, emit.ReplayNotDelivered, "not sent: a copy needs another emitter than the dead letter's own"), nil
	}
	sink, err := emit.NewSink(other.Spec, s.deps.Sinks.For(a.cfg.EmitterRef, a.cfg.Epoch))
	if err != nil {
		return statusForAll(q.IDs, emit.ReplayNotDelivered, "not sent: "+err.Error()), nil
	}
	deps := a.deps
	deps.Target = emit.NewTarget(a.cfg.Config, sink, deps.Lease, deps.Metrics)
	deps.Paused = func() string { return cmp.Or(a.deps.Paused(), s.pausedOf(other)) }
	deps.Choose = s.chooser(a.cfg.EmitterRef, other.EmitterRef)
	cfg := a.cfg
	cfg.Through, cfg.Copy = q.To, q.Copy
	r, err := a.through(cfg, deps)
	if errors.Is(err, errStopping) {
		return statusForAll(q.IDs, emit.ReplayNotDelivered, "not sent: "+err.Error()), sink.Close()
	}
	if err != nil {
		return nil, errors.Join(err, sink.Close())
	}
	all, err := r.Replay(ctx, claim, q.IDs, q.DryRun)
	a.close(r)
	return all, errors.Join(err, sink.Close())
}

// UnknownEmitter returns an error that lists the emitters of c.
func UnknownEmitter(c fsm.ChannelInfo, name string) error {
	var names []string
	for _, e := range c.Spec.Emitters {
		names = append(names, e.Name)
	}
	if len(names) == 0 {
		names = []string{"none"}
	}
	return fmt.Errorf("no such emitter %.128q: channel %s has %s", name, c.Name, strings.Join(names, ", "))
}

// replayers are the Replayers of one emitter that runs on this node.
type replayers struct {
	r    *emit.Replayer
	cfg  emit.ReplayConfig
	deps emit.ReplayDeps
	ctx  context.Context // ends when the emitter stops

	mu struct {
		sync.Mutex
		ended  bool
		others map[*emit.Replayer]struct{} // those that send to another emitter
	}
}

var errStopping = errors.New("the emitter is stopping on this node")

// through creates a Replayer for another emitter's sink. It must end with this emitter, because the next run
// would release its claims as leftovers.
func (a *replayers) through(cfg emit.ReplayConfig, deps emit.ReplayDeps) (*emit.Replayer, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.mu.ended {
		return nil, errStopping
	}
	r, err := emit.NewReplayer(a.ctx, cfg, deps)
	if err != nil {
		return nil, err
	}
	if a.mu.others == nil {
		a.mu.others = map[*emit.Replayer]struct{}{}
	}
	a.mu.others[r] = struct{}{}
	return r, nil
}

func (a *replayers) close(r *emit.Replayer) {
	r.Close()
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.mu.others, r)
}

// end returns when every replay of the emitter's dead letters has ended.
func (a *replayers) end() {
	a.mu.Lock()
	a.mu.ended = true
	all := slices.Collect(maps.Keys(a.mu.others))
	a.mu.Unlock()
	var ended sync.WaitGroup
	for _, r := range append(all, a.r) {
		ended.Go(r.Close)
	}
	ended.Wait()
}
