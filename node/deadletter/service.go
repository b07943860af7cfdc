package deadletter

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"penstock/cluster/peer"
	"penstock/delivery"
	"penstock/dlq"
	"penstock/emit"
	"penstock/fsm"
	"penstock/node/audit"
	"penstock/node/logread"
)

// Cluster is what this package needs of the cluster.
type Cluster interface {
	Propose(ctx context.Context, command []byte) ([]byte, error)
	ReadIndex(ctx context.Context) (uint64, error)
	Call(ctx context.Context, nodeID, method string, body []byte) ([]byte, error)
	Handle(method string, fn func(ctx context.Context, from string, body []byte) ([]byte, error))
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
	Sinks   emit.SinkDeps
	Scan    time.Duration // interval of scheduled replays
	Logger  *slog.Logger
}

// Service carries out what operators ask, and runs a Replayer beside each emitter that this node runs.
type Service struct {
	deps Deps

	mu struct {
		sync.Mutex
		replayers map[delivery.EmitterRef]*attached
	}
}

// method is the request between nodes.
const method = "dlq.replay"

// New makes the service and answers other nodes from now on.
func New(deps Deps) *Service {
	s := &Service{deps: deps}
	s.mu.replayers = map[delivery.EmitterRef]*attached{}
	deps.Cluster.Handle(method, s.handle)
	deps.Cluster.Handle(attemptsMethod, s.handleAttempts)
	return s
}

// ReplayOptions are those of a replay.
type ReplayOptions struct {
	Force  bool   // poison too
	DryRun bool   // attempts nothing, and needs no intent
	To     string // another emitter of the same channel
}

// stated is the reason as the audit trail has it: with what makes this replay another act than a plain one.
func (o ReplayOptions) stated(reason string) string {
	if o.Force {
		reason = "forced: " + reason
	}
	if o.To != "" {
		reason = "to emitter " + o.To + ": " + reason
	}
	return reason
}

// Result is what an act came to, id by id.
type Result struct {
	Intent   [16]byte
	Statuses []emit.ReplayStatus
	Counts   map[emit.ReplayState]int
}

// Replay replays dead letters wherever their owners are, under one committed intent. ErrNoIntent means that nothing was dispatched. When none of
// them is there to be sent, there is no intent either.
func (s *Service) Replay(ctx context.Context, act audit.Act, o ReplayOptions) (a Result, err error) {
	groups, statuses := s.group(act.Targets)
	s.keepPaused(groups, statuses)
	if o.DryRun || len(groups) == 0 {
		return s.replay(ctx, act.Targets, groups, statuses, o, a)
	}
	act.Reason = o.stated(act.Reason)
	noIntent := s.deps.Audit.Do(ctx, act, func(intent [16]byte) (result, detail string) {
		a.Intent = intent
		a, err = s.replay(ctx, act.Targets, groups, statuses, o, a)
		return a.outcome(err)
	})
	return a, errors.Join(noIntent, err)
}

func (s *Service) replay(ctx context.Context, ids []string, groups map[ownedBy][]string, statuses map[string]emit.ReplayStatus, o ReplayOptions, a Result) (Result, error) {
	var all sync.WaitGroup
	var mu sync.Mutex
	for owner, g := range groups {
		q := request{
			ChannelIndex: owner.place.ChannelIndex, EmitterIndex: owner.place.EmitterIndex, Intent: a.Intent[:], IDs: g, Force: o.Force,
			DryRun: o.DryRun, To: o.To, Within: within(ctx),
		}
		all.Go(func() {
			got := s.askOwner(ctx, owner.node, q)
			mu.Lock()
			defer mu.Unlock()
			for _, st := range got {
				statuses[st.ID] = st
			}
		})
	}
	all.Wait()
	if err := a.fill(ids, statuses); err != nil {
		return a, fmt.Errorf("replay: %w", err)
	}
	return a, nil
}

// within is the time an owner may take so that its answer still reaches us.
func within(ctx context.Context) time.Duration {
	at, ok := ctx.Deadline()
	if !ok {
		return maxWithin
	}
	return max(time.Until(at)*9/10, time.Millisecond)
}

type ownedBy struct {
	node  string
	place delivery.EmitterRef
}

// group sorts the ids by the owner of their emitter, and answers those that are no open dead letters: as of a linearizable read, since what the
// operator saw on another node must be known here, too.
func (s *Service) group(ids []string) (groups map[ownedBy][]string, statuses map[string]emit.ReplayStatus) {
	groups, statuses = map[ownedBy][]string{}, map[string]emit.ReplayStatus{}
	for _, id := range ids {
		if _, seen := statuses[id]; seen {
			continue
		}
		switch f := s.deps.Machine.FindLetter(id); {
		case f.Closed:
			statuses[id] = emit.ReplayStatus{ID: id, State: emit.ReplayResolved, Detail: f.Result.String()}
		case !f.Open:
			statuses[id] = emit.ReplayStatus{ID: id, State: emit.ReplayNotFound}
		default:
			statuses[id] = emit.ReplayStatus{ID: id, State: emit.ReplayUnknown, Detail: "no result in time; look the id up"}
			at := f.Letter.EmitterRef
			e, _ := s.deps.Machine.Emitter(at)
			key := ownedBy{e.Owner, at}
			groups[key] = append(groups[key], id)
		}
	}
	return groups, statuses
}

// keepPaused answers for the letters of paused emitters: a pause stops every attempt, and an operator who asks for a replay
// meanwhile is told so. A discard is no attempt.
func (s *Service) keepPaused(groups map[ownedBy][]string, statuses map[string]emit.ReplayStatus) {
	for at, ids := range groups {
		paused := s.pausedOf(fsm.EmitterInfo{EmitterRef: at.place})
		if paused == "" {
			continue
		}
		for _, id := range ids {
			statuses[id] = emit.ReplayStatus{ID: id, State: emit.ReplayForbidden, Detail: emit.PausedDetail(paused)}
		}
		delete(groups, at)
	}
}

// fill makes the statuses in the order of the ids, and checks that they add up (K20).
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

// outcome is the outcome for the audit trail. What was resolved before is no failure: nothing is left to be done.
func (a *Result) outcome(err error) (result, detail string) {
	switch {
	case err != nil:
		return fsm.AuditUnknown, err.Error()
	case a.Counts[emit.ReplayUnknown] > 0:
		return fsm.AuditUnknown, a.text()
	case a.Counts[emit.ReplayDelivered]+a.Counts[discarded]+a.Counts[emit.ReplayResolved] == len(a.Statuses):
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
	return strings.Join(parts, ", ")
}

// askOwner sends the request to the owner of its emitter.
func (s *Service) askOwner(ctx context.Context, owner string, q request) []emit.ReplayStatus {
	if owner == "" {
		return same(q.IDs, emit.ReplayNotDelivered, "not sent: the emitter has no owner now")
	}
	if owner == s.deps.NodeID {
		all, err := s.replayHere(ctx, q)
		if err != nil {
			return same(q.IDs, emit.ReplayNotDelivered, "not sent: "+err.Error())
		}
		return all
	}
	body, err := json.Marshal(q)
	if err != nil {
		return same(q.IDs, emit.ReplayNotDelivered, "not sent: "+err.Error())
	}
	answer, err := s.deps.Cluster.Call(ctx, owner, method, body)
	if err != nil {
		var call *peer.CallError
		if errors.As(err, &call) && !call.Started {
			return same(q.IDs, emit.ReplayNotDelivered, "not sent: "+err.Error())
		}
		return same(q.IDs, emit.ReplayUnknown, "node "+owner+" did not answer in time; look the id up")
	}
	var all []emit.ReplayStatus
	if err := json.Unmarshal(answer, &all); err != nil {
		return same(q.IDs, emit.ReplayUnknown, "the answer of node "+owner+" is not complete; look the id up")
	}
	if _, err := emit.CountReplay(q.IDs, all); err != nil { // K20: checked before it is answered
		return same(q.IDs, emit.ReplayUnknown, "the answer of node "+owner+" is not complete; look the id up")
	}
	return all
}

func same(ids []string, state emit.ReplayState, detail string) []emit.ReplayStatus {
	all := make([]emit.ReplayStatus, len(ids))
	for i, id := range ids {
		all[i] = emit.ReplayStatus{ID: id, State: state, Detail: detail}
	}
	return all
}

// pausedOf is the emitter's name while it is paused, else "".
func (s *Service) pausedOf(e fsm.EmitterInfo) string {
	if now, ok := s.deps.Machine.Emitter(e.EmitterRef); ok && now.Paused {
		return now.Emitter
	}
	return ""
}
