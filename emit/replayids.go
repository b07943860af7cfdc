package emit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"penstock/emit/target"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// MaxReplayIDs is the maximum number of ids in one manual replay.
const MaxReplayIDs = 50

// ReplayState is the result for one id of a manual replay.
type ReplayState string

// The replay states. Each requested id gets exactly one.
const (
	ReplayDelivered ReplayState = "delivered"
	// ReplayNotDelivered: the attempt failed or was definitely not made. The dead letter remains.
	ReplayNotDelivered ReplayState = "failed"
	ReplayNotFound     ReplayState = "not_found"
	ReplayResolved     ReplayState = "resolved"
	ReplayInProgress   ReplayState = "in_progress"
	ReplayForbidden    ReplayState = "forbidden"
	// ReplayUnknown: there was no result in time. Look up the id before repeating the replay (K21).
	ReplayUnknown ReplayState = "unknown"
	// ReplayWould: a dry run found that a replay would attempt this id.
	ReplayWould ReplayState = "would_replay"
	// ReplayFiltered: the emitter does not select its poison, so it was closed without an attempt.
	ReplayFiltered ReplayState = "filtered"
	// ReplayWouldFilter is ReplayFiltered in a dry run.
	ReplayWouldFilter ReplayState = "would_filter"
)

// ReplayStatus is the response for one id. It contains no payload.
type ReplayStatus struct {
	ID     string
	State  ReplayState
	Detail string
}

// OpenLetter identifies a committed dead letter that can be replayed. LetterStore.Load reads its event.
type OpenLetter struct {
	ID           string
	Seq          uint64
	Poison       bool
	Redeliveries uint32
	// BatchID is the id used for the replay, normally that of the original batch. An event accepted
	// as poison was never sent with its batch, so it has its own id.
	BatchID string
	// Shared means that the batch has several events. They are replayed together, in the original form.
	Shared bool
	// Claimed means that a replay of the letter is running.
	Claimed bool
	// Stamp is the cluster's time at which it became a dead letter.
	Stamp int64
}

// LetterStore gives a Replayer access to one emitter's dead letters in the replicated state and the log.
type LetterStore interface {
	// Replayable returns up to limit letters with Seq > after that qualify for a scheduled replay: not
	// poison, and below max_retries. It includes claimed letters, because they hold their lanes.
	Replayable(ctx context.Context, after uint64, limit int) ([]OpenLetter, error)
	// Stamp returns the cluster's time of the last applied entry.
	Stamp() int64
	// Find looks up an id. The state is LetterOpen, LetterInProgress, LetterResolved or LetterNotFound.
	Find(ctx context.Context, id string) (OpenLetter, delivery.LetterState, error)
	// Siblings returns the open letters that were sent together with the Shared letter l and have its state
	// (dead or poison). The result includes l and is in ascending order.
	Siblings(ctx context.Context, l OpenLetter) ([]OpenLetter, error)
	// Load reads the deliveries of letters, in their order.
	Load(ctx context.Context, letters []OpenLetter) ([]Delivery, error)
	// Claim commits a reservation of the letters. It returns LetterOpen for each one reserved, and otherwise
	// the reason. Repeating a claim is safe. After any error but ErrStaleEpoch, the claim may or may not have
	// been committed.
	Claim(ctx context.Context, claim Claim, seqs []uint64) ([]delivery.LetterState, error)
	// Release gives up the claim on letters that were not attempted.
	Release(ctx context.Context, claim Claim, seqs []uint64) error
	// Over notes that a replay ended with an unknown result, so that ReleaseStale may release its claim.
	Over(claim Claim, seqs []uint64)
	// ReleaseStale releases this epoch's claims that have no running replay, such as those from before a
	// restart. It is called concurrently with replays.
	ReleaseStale(ctx context.Context) error
	// Resolved updates the volume after the outcome is committed. It may fail: the volume is only a copy.
	Resolved(ctx context.Context, results []ReplayResult)
}

// Claim identifies a replay.
type Claim struct {
	ID           [16]byte // the audit intent's id, for a manual replay
	Scheduled    bool
	Force        bool // also replay poison
	IgnoreFilter bool // send also what the receiving emitter does not select
}

// ReplayResult is the result of replaying one letter.
type ReplayResult struct {
	Letter  OpenLetter
	Closed  bool             // delivered or filtered
	Attempt delivery.Attempt // set if the replay failed
}

// ReplayConfig configures the replay of an emitter's dead letters.
type ReplayConfig struct {
	Config // the emitter's; Grace also applies to running replays

	// Scan is the interval of scheduled replays. Default 1 minute.
	Scan time.Duration
}

// ReplayDeps holds the dependencies of a Replayer. Proposer, Lease, Target and Letters are required.
type ReplayDeps struct {
	Deps
	Letters LetterStore
	Gates
}

// Gates decide whether a replay may send to an emitter.
type Gates struct {
	// Paused, if set, is called before each attempt. It names the paused emitter that blocks it, or is "".
	Paused func() string
	// Choose, if set, returns a Choice for each letter of a manual replay. Scheduled replays need none, because they
	// send only what the emitter has selected before.
	Choose func(ctx context.Context, letters []OpenLetter) ([]Choice, error)
}

// Receiver is another emitter, whose destination gets a replay instead of the dead letters' own.
type Receiver struct {
	// Name is recorded in the outcomes.
	Name string
	// Copy leaves the dead letters as they are, whatever the result.
	Copy   bool
	Target *target.Target
	Gates
}

func (c ReplayConfig) withDefaults() ReplayConfig {
	c.Config = c.Config.withDefaults()
	if c.Scan <= 0 {
		c.Scan = time.Minute
	}
	return c
}

// replies collects the statuses for one request. The first status for an id wins, and put never blocks.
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

// put records a status. It ignores siblings that were not requested.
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
			out[i] = ReplayStatus{ID: id, State: ReplayUnknown, Detail: "timed out; look up the id for the result"}
		}
	}
	return out
}

// Replay makes one attempt per distinct id and returns a status for each element of ids, in order. If ctx
// ends first, running attempts continue in the background and are reported as unknown. The caller must have
// committed the audit intent named by the claim.
func (r *Replayer) Replay(ctx context.Context, claim Claim, ids []string, dryRun bool) ([]ReplayStatus, error) {
	return r.replayIDs(ctx, r.open, r.ownGroup(target.Manual, claim), ids, dryRun, new(sync.WaitGroup))
}

// ReplayTo is like Replay, but sends to another emitter. If ctx ends first, the running attempts get only the grace
// period. None runs when it returns, so the caller may close the receiver's sink.
func (r *Replayer) ReplayTo(ctx context.Context, to Receiver, claim Claim, ids []string, dryRun bool) ([]ReplayStatus, error) {
	open, stop := context.WithCancel(r.open)
	attempts, cutOff := context.WithCancel(r.attempts)
	defer cutOff()
	deps := r.deps.Deps
	deps.Target = to.Target
	request := replayGroup{Replayer: r, replay: newReplay(attempts, target.Manual, r.cfg.Config, deps), to: to, claim: claim}
	var running sync.WaitGroup
	all, err := r.replayIDs(ctx, open, request, ids, dryRun, &running)
	stop()
	defer time.AfterFunc(r.cfg.graceOf(r.emits), cutOff).Stop()
	running.Wait()
	return all, err
}

// replayIDs gives each batch a copy of request. It waits for their statuses until ctx ends. Attempts start until open
// ends, in goroutines of running.
func (r *Replayer) replayIDs(ctx, open context.Context, request replayGroup, ids []string, dryRun bool, running *sync.WaitGroup) ([]ReplayStatus, error) {
	if len(ids) == 0 || len(ids) > MaxReplayIDs {
		return nil, fmt.Errorf("replay: %d ids, want 1 to %d", len(ids), MaxReplayIDs)
	}
	a := newReplies(ids)
	request.report = a.put
	for _, g := range r.findGroups(ctx, request, ids) {
		switch {
		case dryRun && g.filtered:
			g.all(ReplayWouldFilter, detailFiltered)
		case dryRun:
			g.all(ReplayWould, "")
		default:
			turn := g.replay.Queue(&g.batch)
			running.Go(func() { _ = g.send(open, turn) }) // its statuses have the error
		}
	}
	select {
	case <-a.all:
	case <-ctx.Done():
	}
	return a.inOrder(ids), nil
}

// findGroups returns the groups to replay, in log order. It answers the ids that cannot be replayed.
func (r *Replayer) findGroups(ctx context.Context, request replayGroup, ids []string) (groups []replayGroup) {
	taken := map[string]bool{} // ids already handled, possibly as siblings
	for _, id := range ids {
		if taken[id] {
			continue
		}
		taken[id] = true
		letters, refusal := r.lettersOf(ctx, id, request.claim)
		if letters == nil {
			refusal.ID = id
			request.report(refusal)
			continue
		}
		for _, l := range letters {
			taken[l.ID] = true
		}
		for _, g := range request.choose(ctx, letters) {
			g.outline(ctx)
			groups = append(groups, g)
		}
	}
	slices.SortFunc(groups, func(a, b replayGroup) int { return cmp.Compare(a.letters[0].Seq, b.letters[0].Seq) })
	return groups
}

// lettersOf returns the letters to replay for an id, or why there are none. The state machine checks the same for a
// claim, but a dry run makes no claim.
func (r *Replayer) lettersOf(ctx context.Context, id string, claim Claim) (letters []OpenLetter, refusal ReplayStatus) {
	l, state, err := r.deps.Letters.Find(ctx, id)
	switch {
	case err != nil:
	case state != delivery.LetterOpen:
		return nil, ReplayStatus{State: stateOf(state)}
	case r.cfg.Semantics == spec.AtMostOnce:
		return nil, ReplayStatus{State: ReplayForbidden, Detail: "an at-most-once channel does not allow replays"}
	case l.Poison && !claim.Force:
		return nil, ReplayStatus{State: ReplayForbidden, Detail: "poison is replayed only with force"}
	default:
		letters, err = r.together(ctx, l)
	}
	if err != nil {
		return nil, ReplayStatus{State: ReplayNotDelivered, Detail: "not sent: " + oneLine(err.Error())}
	}
	return letters, refusal
}

// together returns the letters to replay with l. A destination that deduplicates by batch id would
// mistake a part for the whole. One that uses webhook-id would treat single events as new.
func (r *Replayer) together(ctx context.Context, l OpenLetter) ([]OpenLetter, error) {
	if !l.Shared {
		return []OpenLetter{l}, nil
	}
	all, err := r.deps.Letters.Siblings(ctx, l)
	if err != nil {
		return nil, fmt.Errorf("its batch cannot be read: %w", err)
	}
	if !slices.ContainsFunc(all, func(x OpenLetter) bool { return x.ID == l.ID }) {
		return nil, errors.New("the dead letter is already resolved")
	}
	return all, nil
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

// ReplayCounts is the number of ids in each state.
type ReplayCounts map[ReplayState]int

// CountReplay counts the statuses. It fails unless each id has one, in order, with a known state (K20).
func CountReplay(ids []string, all []ReplayStatus) (ReplayCounts, error) {
	if len(ids) != len(all) {
		return nil, fmt.Errorf("%d ids, %d statuses", len(ids), len(all))
	}
	counts := ReplayCounts{}
	for i, s := range all {
		switch s.State {
		case ReplayDelivered, ReplayNotDelivered, ReplayNotFound, ReplayResolved, ReplayInProgress, ReplayForbidden, ReplayUnknown, ReplayWould,
			ReplayFiltered, ReplayWouldFilter:
		default:
			return nil, fmt.Errorf("unknown state %q for %s", s.State, s.ID)
		}
		if s.ID != ids[i] {
			return nil, errors.New("a status does not match its id")
		}
		counts[s.State]++
	}
	return counts, nil
}
