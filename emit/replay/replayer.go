package replay

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"penstock/emit"
	"penstock/emit/target"
)

// Config configures the replay of an emitter's dead letters.
type Config struct {
	emit.Config // the emitter's; Grace also applies to running replays

	// Scan is the interval of scheduled replays. Default 1 minute.
	Scan time.Duration
}

// Deps holds the dependencies of a Replayer. Proposer, Lease, Target and Letters are required.
type Deps struct {
	emit.Deps
	Letters LetterStore
	Gates
}

// Gates decide whether a replay may send to an emitter.
type Gates struct {
	// Paused, if set, is called before each attempt. It returns the status detail if a pause blocks it, and "" otherwise.
	Paused func() string
	// Choose, if set, returns a Choice for each letter of a manual replay. Scheduled replays need none, because they
	// send only what the emitter has selected before.
	Choose func(ctx context.Context, letters []OpenLetter) ([]Choice, error)
}

func (c Config) withDefaults() Config {
	c.Config = c.Config.WithDefaults()
	if c.Scan <= 0 {
		c.Scan = time.Minute
	}
	return c
}

// Replayer supplies the dead letters of one emitter to replays by id and by schedule, on the emitter's owner. It is safe
// for concurrent use.
//
// It sends a letter only under a committed claim, so that no other replay or discard can take the letter meanwhile. group.go
// describes the steps.
type Replayer struct {
	cfg  Config
	deps Deps
	log  *slog.Logger

	emits          context.Context // the emitter's context
	open, attempts context.Context // attempts start until open ends, and run until attempts ends
	stop, cutOff   context.CancelFunc
	order          laneOrder // shared by all replays
	slots          slotPool  // shared by manual replays

	mu      sync.Mutex // orders the end of open and additions to running
	running sync.WaitGroup
}

// NewReplayer returns a Replayer, which shares the Target of the emitter's Run. Call Prepare
// first, then Run for scheduled replays, and finally Close.
func NewReplayer(ctx context.Context, cfg Config, deps Deps) (*Replayer, error) {
	cfg = cfg.withDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("replay for emitter %s/%s: %w", cfg.Channel, cfg.Emitter.Name, err)
	}
	if deps.Proposer == nil || deps.Lease == nil || deps.Target == nil || deps.Letters == nil {
		return nil, errors.New("replay: proposer, lease, target and letters are required")
	}

	logger := deps.Logger
	if logger == nil {
		logger = slog.New(slog.DiscardHandler)
	}

	r := &Replayer{
		cfg:   cfg,
		deps:  deps,
		log:   logger.With("channel", cfg.Channel, "emitter", cfg.Emitter.Name, "epoch", cfg.Epoch),
		emits: ctx,
		slots: slotPool{size: rules[target.Manual].parallel},
	}
	r.attempts, r.cutOff = context.WithCancel(context.WithoutCancel(ctx))
	r.open, r.stop = context.WithCancel(r.attempts)
	return r, nil
}

// Close rejects new replays, waits for running ones for the grace period, and then cancels them. Their claims
// end with the next scan, restart or epoch.
func (r *Replayer) Close() {
	r.mu.Lock()
	r.stop()
	r.mu.Unlock()

	ended := make(chan struct{})
	go func() {
		defer close(ended)
		r.running.Wait()
	}()

	defer time.AfterFunc(r.cfg.GraceOf(r.emits), r.cutOff).Stop()
	select {
	case <-ended:
	case <-r.cfg.Hurry:
		defer time.AfterFunc(r.cfg.Grace, r.cutOff).Stop()
		<-ended
	}
	r.cutOff()
}

// enter reports whether the Replayer is open. If so, Close waits until the caller calls running.Done.
func (r *Replayer) enter() bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.open.Err() != nil {
		return false
	}
	r.running.Add(1)
	return true
}

// newGroup returns a group without letters, in a new Replay.
func (r *Replayer) newGroup(kind target.Kind, claim Claim) letterGroup {
	p := newReplay(r.attempts, kind, r.cfg.Config, r.deps.Deps)
	p.order = &r.order
	if kind == target.Manual {
		p.slots = &r.slots
	}
	return letterGroup{Replayer: r, replay: p, claim: claim, report: func(emit.ReplayStatus) {}}
}
