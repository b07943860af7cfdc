package deadletter

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"penstock/cluster/peer"
	"penstock/dlq"
	"penstock/emit"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/humanize"
	"penstock/node/audit"
	"penstock/node/dispatch/bulk"
	"penstock/node/dispatch/pending"
	"penstock/node/dispatch/routing"
	"penstock/node/ingest/intake"
	"penstock/node/storage/logread"
)

// Cluster is the part of cluster.Cluster that this package uses.
type Cluster interface {
	Propose(ctx context.Context, command []byte) ([]byte, error)
	ReadIndex(ctx context.Context) (uint64, error)
	peer.Caller
	peer.Mux
	Now() time.Time
}

// Deps are the parts a Service works with. All are required.
type Deps struct {
	NodeID  string
	Machine *fsm.Machine
	Reader  *logread.Reader
	Cluster Cluster
	Audit   *audit.Trail
	Volume  *dlq.Volume
	Filters *routing.Workers
	Pending *pending.Service
	Scan    time.Duration // interval of scheduled replays
	Logger  *slog.Logger

	// Current returns the control of an emitter once it runs on this node with the settings in this node's state. It waits for a
	// restart, and fails if the emitter is not going to run here.
	Current func(context.Context, delivery.EmitterRef) (*emit.Control, error)
}

// Service replays and discards dead letters. It is safe for concurrent use.
type Service struct {
	deps Deps

	mu struct {
		sync.Mutex
		owned map[delivery.EmitterRef]*owned
	}
}

// replayMethod asks an owner to replay dead letters.
const replayMethod peer.Method[request, []emit.ReplayStatus] = "dlq.replay"

// New returns a Service and registers its handlers for other nodes' requests.
func New(deps Deps) *Service {
	s := &Service{deps: deps}
	s.mu.owned = map[delivery.EmitterRef]*owned{}

	replayMethod.Handle(deps.Cluster, s.replayHere)
	attemptsMethod.Handle(deps.Cluster, s.attemptsHere)
	bulk.Handle(deps.Cluster, recordsMethod, s.recordsHere)
	handOverMethod.Handle(deps.Cluster, s.takeOver)
	return s
}

// ReplayOptions modify a replay.
type ReplayOptions struct {
	Force  bool // also replay events that are still invalid
	DryRun bool // send nothing and leave no audit record
	// IgnoreFilter sends also what the receiving emitter does not select. It needs MayIgnoreFilter, whose
	// error for any channel rejects the whole replay.
	IgnoreFilter    bool
	MayIgnoreFilter func(channel string) error
}

// auditReason prefixes the operator's reason with the options.
func (o ReplayOptions) auditReason(reason string) string {
	if o.Force {
		reason = "forced: " + reason
	}
	if o.IgnoreFilter {
		reason = "ignore_filter: " + reason
	}
	return reason
}

// Result has one status for each requested id, in order. Intent is zero if the action left no audit record.
type Result struct {
	Intent   [16]byte
	Statuses []emit.ReplayStatus
	Counts   map[emit.ReplayState]int
	Batches  map[string]Batch // by id, for those that the action doesn't take alone

	Lanes map[string][]string // by id, in the dry run of a replay
}

// Replay asks the owners to replay the dead letters with these ids, under one audit intent. It looks the ids up
// in this node's state, so the caller should do a linearizable read first. If there is nothing to do, it leaves
// no record. After audit.ErrNoIntent nothing was done.
func (s *Service) Replay(ctx context.Context, action audit.Action, ids []string, o ReplayOptions) (res Result, err error) {
	groups, statuses := s.group(ids)
	if err := s.checkOverride(groups, o); err != nil {
		s.deps.Audit.Reject(ctx, action, "forbidden: ignore_filter")
		return res, err
	}

	s.rejectPaused(groups, statuses)
	if !o.Force {
		s.rejectInvalid(ctx, groups, statuses)
	}
	res.Batches = s.replayBatches(ctx, ids)
	if o.DryRun {
		res.Lanes = s.lanesOf(ctx, ids)
	}
	if o.DryRun || len(groups) == 0 {
		return s.replay(ctx, ids, groups, statuses, o, res)
	}

	// The intent is committed before any owner is asked (I9). Its id becomes the id of the owners' claims, and the state
	// machine rejects a manual claim without an open intent, so no dead letter is replayed by id without an audit record.
	action.Reason = o.auditReason(action.Reason)
	auditErr := s.deps.Audit.Do(ctx, action, func(intent [16]byte) (result, detail string) {
		res.Intent = intent
		res, err = s.replay(ctx, ids, groups, statuses, o, res)
		return res.outcome(err)
	})
	return res, errors.Join(auditErr, err)
}

// checkOverride returns an error if the replay ignores filters on a channel where the caller may not do so.
func (s *Service) checkOverride(groups map[ownedBy][]string, o ReplayOptions) error {
	if !o.IgnoreFilter {
		return nil
	}
	for at := range groups {
		e, _ := s.deps.Machine.Emitter(at.place)
		if err := o.MayIgnoreFilter(e.Channel); err != nil {
			return err
		}
	}
	return nil
}

// replay sends each group of dead letters to its owner in parallel, and collects their statuses in the result.
func (s *Service) replay(ctx context.Context, ids []string, groups map[ownedBy][]string, statuses map[string]emit.ReplayStatus, o ReplayOptions, res Result) (Result, error) {
	var wg sync.WaitGroup
	var mu sync.Mutex
	for owner, g := range groups {
		q := request{
			Ref:          owner.place,
			Intent:       res.Intent[:],
			IDs:          g,
			Force:        true, // an id is enough to select poison
			DryRun:       o.DryRun,
			IgnoreFilter: o.IgnoreFilter,
			Within:       ownerTimeout(ctx),
		}
		wg.Go(func() {
			got := s.askOwner(ctx, owner.node, q)
			mu.Lock()
			defer mu.Unlock()
			for _, st := range got {
				statuses[st.ID] = st
			}
		})
	}
	wg.Wait()

	// A real replay learns of a job from its claim, but a dry run makes none.
	for id, st := range statuses {
		if st.State == emit.ReplayWould && s.deps.Machine.FindLetter(id).InJob {
			statuses[id] = emit.ReplayStatus{ID: id, State: emit.ReplayInProgress}
		}
	}

	if err := res.fill(ids, statuses); err != nil {
		return res, fmt.Errorf("replay: %w", err)
	}
	return res, nil
}

// ownerTimeout returns the owner's time limit, which leaves time for the response to travel back.
func ownerTimeout(ctx context.Context) time.Duration {
	at, ok := ctx.Deadline()
	if !ok {
		return maxReplayTimeout
	}
	return max(time.Until(at)*9/10, time.Millisecond)
}

type ownedBy struct {
	node  string
	place delivery.EmitterRef
}

// group groups the open dead letters by emitter, and gives them the status unknown until their owner responds. All other ids
// get their final status.
func (s *Service) group(ids []string) (groups map[ownedBy][]string, statuses map[string]emit.ReplayStatus) {
	groups = map[ownedBy][]string{}
	statuses = map[string]emit.ReplayStatus{}
	for _, id := range ids {
		if _, seen := statuses[id]; seen {
			continue
		}
		switch f := s.Find(id); {
		case f.Closed:
			statuses[id] = emit.ReplayStatus{ID: id, State: emit.ReplayResolved, Detail: f.Result.String()}
		case !f.Open:
			statuses[id] = emit.ReplayStatus{ID: id, State: emit.ReplayNotFound}
		default:
			statuses[id] = emit.ReplayStatus{
				ID:     id,
				State:  emit.ReplayUnknown,
				Detail: "no result in time; check it with penstock dlq show --id ID",
			}
			at := f.Letter.EmitterRef
			e, _ := s.deps.Machine.Emitter(at)
			key := ownedBy{e.Owner, at}
			groups[key] = append(groups[key], id)
		}
	}
	return groups, statuses
}

// rejectPaused removes paused emitters from groups, because a pause stops replays too.
func (s *Service) rejectPaused(groups map[ownedBy][]string, statuses map[string]emit.ReplayStatus) {
	for at, ids := range groups {
		paused := s.pausedOf(fsm.EmitterInfo{EmitterRef: at.place})
		if paused == "" {
			continue
		}

		for _, id := range ids {
			statuses[id] = emit.ReplayStatus{ID: id, State: emit.ReplayForbidden, Detail: paused}
		}
		delete(groups, at)
	}
}

// rejectInvalid removes the poison from groups that still violates its channel's spec, or can't be checked.
func (s *Service) rejectInvalid(ctx context.Context, groups map[ownedBy][]string, statuses map[string]emit.ReplayStatus) {
	var checker intake.Checker
	isInvalid := func(id string) bool {
		found := s.deps.Machine.FindLetter(id)
		if !found.Open || found.Letter.State != fsm.StatePoison {
			return false
		}

		e, err := LoadForReplay(ctx, s.deps.Reader, &checker, s.deps.Machine, &found.Letter)
		switch {
		case err != nil:
			statuses[id] = emit.ReplayStatus{ID: id, State: emit.ReplayNotSent, Detail: emit.OneLine(err.Error())}
		case e.StillInvalid:
			statuses[id] = emit.ReplayStatus{ID: id, State: emit.ReplayForbidden, Detail: detailStillInvalid}
		}
		return err != nil || e.StillInvalid
	}

	for at, ids := range groups {
		if groups[at] = slices.DeleteFunc(ids, isInvalid); len(groups[at]) == 0 {
			delete(groups, at)
		}
	}
}

const detailStillInvalid = "it is still invalid, or reuses an id; correct the channel's spec, or send it anyway with force (--force)"

// fill orders and counts the statuses, and checks that every id has one.
func (a *Result) fill(ids []string, statuses map[string]emit.ReplayStatus) error {
	for _, id := range ids {
		a.Statuses = append(a.Statuses, statuses[id])
	}

	a.Counts = map[emit.ReplayState]int{}
	for i, st := range a.Statuses {
		if st.ID != ids[i] || st.State == "" {
			return errors.New("an id has no status")
		}
		a.Counts[st.State]++
	}
	return nil
}

// outcome summarises the result for the audit trail. An id that was already resolved counts as a success.
func (a *Result) outcome(err error) (result, detail string) {
	switch {
	case err != nil:
		return fsm.AuditUnknown, err.Error()
	case a.Counts[emit.ReplayUnknown] > 0:
		return fsm.AuditUnknown, a.text()
	case a.Counts[emit.ReplayDelivered]+a.Counts[emit.ReplayFiltered]+a.Counts[discarded]+a.Counts[emit.ReplayResolved] == len(a.Statuses):
		return fsm.AuditSuccess, a.text()
	}
	return fsm.AuditFailure, a.text()
}

func (a *Result) text() string {
	var parts []string
	for state, n := range a.Counts {
		parts = append(parts, fmt.Sprintf("%d %s", n, state))
	}
	slices.Sort(parts)

	if n := a.unnamedEvents(); n > 0 {
		parts = append(parts, "with "+humanize.Count(n, "more event")+" of the same batches")
	}
	return strings.Join(parts, ", ")
}

// unnamedEvents counts the events that were sent or discarded only because they share a batch with one of the ids.
func (a *Result) unnamedEvents() (n int) {
	named := map[string]bool{}
	batches := map[Batch]bool{}
	for _, st := range a.Statuses {
		b, inBatch := a.Batches[st.ID]
		taken := slices.Contains([]emit.ReplayState{emit.ReplayDelivered, emit.ReplayFailed, emit.ReplayUnknown, discarded}, st.State)
		if inBatch && taken {
			named[st.ID] = true
			batches[b] = true
		}
	}

	for b := range batches {
		n += b.Events
	}
	return n - len(named)
}

// askOwner sends the request to the owner of its emitter, because only that node may send to the destination. A failed call
// is reported as not sent only if it certainly never started. Otherwise the owner may have sent the events, so the
// status is unknown, and the call is not repeated.
func (s *Service) askOwner(ctx context.Context, owner string, q request) []emit.ReplayStatus {
	if owner == "" {
		return statusForAll(q.IDs, emit.ReplayNotSent, "the emitter has no owner now")
	}

	all, err := replayMethod.Call(ctx, s.deps.Cluster, owner, q)
	if call, ok := errors.AsType[*peer.CallError](err); ok && !call.Started {
		return statusForAll(q.IDs, emit.ReplayNotSent, call.Error())
	}
	if err != nil {
		return statusForAll(q.IDs, emit.ReplayUnknown, "node "+owner+" gave no usable response in time; check it with penstock dlq show --id ID")
	}

	if _, err := emit.CountReplay(q.IDs, all); err != nil {
		return statusForAll(q.IDs, emit.ReplayUnknown, "the response of node "+owner+" is not complete; check it with penstock dlq show --id ID")
	}
	return all
}

func statusForAll(ids []string, state emit.ReplayState, detail string) []emit.ReplayStatus {
	all := make([]emit.ReplayStatus, len(ids))
	for i, id := range ids {
		all[i] = emit.ReplayStatus{ID: id, State: state, Detail: detail}
	}
	return all
}

// pausedOf returns the status detail for the replays of a paused emitter, and "" otherwise.
func (s *Service) pausedOf(e fsm.EmitterInfo) string {
	if now, ok := s.deps.Machine.Emitter(e.EmitterRef); ok && now.Paused {
		return now.NotSent()
	}
	return ""
}
