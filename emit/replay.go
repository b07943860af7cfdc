package emit

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"penstock/delivery"
	"penstock/internal/spec"
)

// MaxReplayIDs bounds the ids of one manual replay.
const MaxReplayIDs = 50

// ReplayState is what became of one id of a manual replay.
type ReplayState string

// The states. The counts of an answer add up to its ids.
const (
	ReplayDelivered ReplayState = "delivered"
	// ReplayNotDelivered: an attempt failed, or could certainly not be made; the dead letter stays.
	ReplayNotDelivered ReplayState = "failed"
	ReplayNotFound     ReplayState = "not_found"
	ReplayResolved     ReplayState = "resolved"
	ReplayInProgress   ReplayState = "in_progress"
	ReplayForbidden    ReplayState = "forbidden"
	// ReplayUnknown: the answer did not come in time; look the id up, do not repeat blindly (K21).
	ReplayUnknown ReplayState = "unknown"
	// ReplayWould is the answer of a dry run for what a replay would attempt.
	ReplayWould ReplayState = "would_replay"
)

// ReplayStatus is the answer for one id. It holds no payload.
type ReplayStatus struct {
	ID     string
	State  ReplayState
	Detail string
}

// OpenLetter is an open dead letter.
type OpenLetter struct {
	ID           string
	Seq          uint64
	Poison       bool
	Redeliveries uint32
	// CompactionID is what it is replayed under: that of the compaction it was sent with. An event that was kept as poison and so was
	// never sent with its compaction has one of its own.
	CompactionID string
	// Shared: the compaction has several events. What went out together is replayed together, under the same id and in the same form.
	Shared bool
}

// LetterStore is the authority over the dead letters of one emitter: the replicated state, and the log for their events.
type LetterStore interface {
	// Replayable gives at most limit letters above the sequence number after that a scheduled replay may take: dead, in no
	// replay, below max_retries.
	Replayable(ctx context.Context, after uint64, limit int) ([]OpenLetter, error)
	// Find looks one up. State is LetterOpen, LetterInProgress, LetterResolved or LetterNotFound.
	Find(ctx context.Context, id string) (OpenLetter, delivery.LetterState, error)
	// Siblings gives the open letters that went out in one compaction with a Shared one and are of its state, itself among them,
	// ascending.
	Siblings(ctx context.Context, l OpenLetter) ([]OpenLetter, error)
	// Load reads the deliveries of letters, in their order.
	Load(ctx context.Context, letters []OpenLetter) ([]Delivery, error)
	// Claim reserves letters by a committed command: LetterOpen for each that is now ours, else why not. claim names it, so
	// that it may be repeated after an unknown result. ErrStaleEpoch: the emitter has another owner. Any other error means
	// that it may or may not hold.
	Claim(ctx context.Context, claim Claim, seqs []uint64) ([]delivery.LetterState, error)
	// Release gives letters back that were claimed and not attempted.
	Release(ctx context.Context, claim Claim, seqs []uint64) error
	// Over tells that letters are under way no more, although what became of them, and of their claim, is not known.
	Over(claim Claim, seqs []uint64)
	// ReleaseStale gives back what is claimed in this epoch and not under way here: an earlier process of this node claimed it. It
	// is called while replays are under way.
	ReleaseStale(ctx context.Context) error
	// Resolved tells the volume, after the outcome is committed, that records go or have failed once more. It may fail: the
	// volume is a view.
	Resolved(ctx context.Context, results []ReplayResult)
}

// Claim names a replay.
type Claim struct {
	ID        [16]byte // of the audit intent, when an operator asked
	Scheduled bool
	Force     bool // poison too
}

// ReplayResult is what a replay made of a letter.
type ReplayResult struct {
	Letter    OpenLetter
	Delivered bool
	Attempt   delivery.Attempt // when it failed
}

// ReplayConfig says how an emitter's dead letters are replayed.
type ReplayConfig struct {
	Config // of the emitter; Grace bounds what is under way at the end

	// Scan is the interval of scheduled replays. Default 1 minute.
	Scan time.Duration
	// Rate bounds scheduled replays a second. A scan begins at one a second and doubles with each success. Default 20.
	Rate float64
	// Parallel bounds the attempts of manual replays. Default 4.
	Parallel int
	// Through names the emitter whose destination is used instead of this one's; the outcome says so.
	Through string
}

// ReplayDeps are what a Replayer works with. All but Metrics and Logger of Deps are required, Paused, Source and DeadLetters are not.
type ReplayDeps struct {
	Deps
	Letters LetterStore
	// Paused names the emitter whose pause stops the attempts, "" when none does; nil: never. It is asked before each.
	Paused func() string
}

func (c ReplayConfig) withDefaults() ReplayConfig {
	c.Config = c.Config.withDefaults()
	if c.Scan <= 0 {
		c.Scan = time.Minute
	}
	if c.Rate <= 0 {
		c.Rate = 20
	}
	if c.Parallel <= 0 {
		c.Parallel = 4
	}
	return c
}

// replies are the answers to the ids of one request. The first for an id stays; one that nobody waits for holds nobody up.
type replies struct {
	mu      sync.Mutex
	of      map[string]ReplayStatus
	waiting int
	all     chan struct{} // closed when each id has its answer
}

func newReplies(ids []string) *replies {
	a := &replies{of: map[string]ReplayStatus{}, all: make(chan struct{})}
	for _, id := range ids {
		a.of[id] = ReplayStatus{}
	}
	a.waiting = len(a.of)
	return a
}

// put answers for an id. Siblings that nobody asked for are not answered.
func (a *replies) put(s ReplayStatus) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if have, asked := a.of[s.ID]; !asked || have.ID != "" {
		return
	}
	a.of[s.ID] = s
	if a.waiting--; a.waiting == 0 {
		close(a.all)
	}
}

func (a *replies) inOrder(ids []string) []ReplayStatus {
	a.mu.Lock()
	defer a.mu.Unlock()
	out := make([]ReplayStatus, len(ids))
	for i, id := range ids {
		if out[i] = a.of[id]; out[i].ID == "" {
			out[i] = ReplayStatus{ID: id, State: ReplayUnknown, Detail: "no result in time; look the id up"}
		}
	}
	return out
}

// Replay makes one attempt at each of the ids and answers for each of them, in order, when ctx ends at the latest: what is
// still under way then is unknown, and goes on by itself. Repeated ids are attempted once and answered each time. The caller
// has committed an audit intent, whose id the claim carries.
func (r *Replayer) Replay(ctx context.Context, claim Claim, ids []string, dryRun bool) ([]ReplayStatus, error) {
	if len(ids) == 0 || len(ids) > MaxReplayIDs {
		return nil, fmt.Errorf("replay: %d ids, want 1 to %d", len(ids), MaxReplayIDs)
	}
	a := newReplies(ids)
	r.startGroups(ctx, claim, ids, dryRun, a)
	select {
	case <-a.all:
	case <-ctx.Done():
	}
	return a.inOrder(ids), nil
}

// startGroups looks the ids up and starts what is to be attempted.
func (r *Replayer) startGroups(ctx context.Context, claim Claim, ids []string, dryRun bool, a *replies) {
	taken := map[string]bool{} // ids that were looked at, or that another one's unit answers
	for _, id := range ids {
		if taken[id] {
			continue
		}
		taken[id] = true
		l, state, err := r.deps.Letters.Find(ctx, id)
		if s, ok := notOpen(id, state, err); ok {
			a.put(s)
			continue
		}
		if why := r.forbids(l, claim); why != "" {
			a.put(ReplayStatus{ID: id, State: ReplayForbidden, Detail: why})
			continue
		}
		letters, err := r.together(ctx, l)
		if err != nil {
			a.put(ReplayStatus{ID: id, State: ReplayNotDelivered, Detail: "not sent: " + oneLine(err.Error())})
			continue
		}
		for _, l := range letters {
			taken[l.ID] = true
		}
		g := replayGroup{claim: claim, letters: letters, answer: a.put}
		switch {
		case dryRun:
			g.all(ReplayWould, "")
		case !r.start(g):
			g.all(ReplayNotDelivered, detailStopping)
		}
	}
}

// forbids says why a letter may not be replayed, "" when it may. The claim asks the same of the replicated state; a dry run claims nothing.
func (r *Replayer) forbids(l OpenLetter, claim Claim) string {
	switch {
	case r.cfg.Semantics == spec.AtMostOnce:
		return "an at-most-once channel attempts nothing again"
	case l.Poison && !claim.Force:
		return "poison is replayed only with force"
	}
	return ""
}

const detailStopping = "not sent: the emitter stops here"

// together gives the letters that are replayed with l: a destination that tells compactions apart would take a part for the whole, and
// one that tells webhook-ids apart would take single events for new ones.
func (r *Replayer) together(ctx context.Context, l OpenLetter) ([]OpenLetter, error) {
	if !l.Shared {
		return []OpenLetter{l}, nil
	}
	all, err := r.deps.Letters.Siblings(ctx, l)
	if err != nil {
		return nil, fmt.Errorf("its compaction cannot be read: %w", err)
	}
	if !slices.ContainsFunc(all, func(x OpenLetter) bool { return x.ID == l.ID }) {
		return nil, errors.New("it was resolved meanwhile")
	}
	return all, nil
}

func notOpen(id string, state delivery.LetterState, err error) (ReplayStatus, bool) {
	switch {
	case err != nil:
		return ReplayStatus{ID: id, State: ReplayNotDelivered, Detail: "not sent: " + oneLine(err.Error())}, true
	case state == delivery.LetterOpen:
		return ReplayStatus{}, false
	}
	return ReplayStatus{ID: id, State: stateOf(state)}, true
}

func stateOf(s delivery.LetterState) ReplayState {
	switch s {
	case delivery.LetterResolved:
		return ReplayResolved
	case delivery.LetterInProgress:
		return ReplayInProgress
	case delivery.LetterForbidden, delivery.LetterExhausted:
		return ReplayForbidden
	}
	return ReplayNotFound
}

// ReplayCounts are the counts of an answer.
type ReplayCounts map[ReplayState]int

// CountReplay checks that the answer is complete: one status for each id, in their order, each of a known state (K20).
func CountReplay(ids []string, all []ReplayStatus) (ReplayCounts, error) {
	if len(ids) != len(all) {
		return nil, fmt.Errorf("%d ids, %d statuses", len(ids), len(all))
	}
	counts := ReplayCounts{}
	for i, s := range all {
		switch s.State {
		case ReplayDelivered, ReplayNotDelivered, ReplayNotFound, ReplayResolved, ReplayInProgress, ReplayForbidden, ReplayUnknown, ReplayWould:
		default:
			return nil, fmt.Errorf("state %q of %s", s.State, s.ID)
		}
		if s.ID != ids[i] {
			return nil, errors.New("a status is of another id")
		}
		counts[s.State]++
	}
	return counts, nil
}
