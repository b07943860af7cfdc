package owner

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"penstock/fsm"
	"penstock/internal/delivery"
)

// A relocation moves an emitter that fails from its owner to another node. In one round, the emitter tries each node once.
// See docs/internals/design/delivery.md#trying-another-node.

const (
	// roundPause is how long an emitter stays where it is after it has failed from every node.
	roundPause = 10 * time.Minute
	// movesPerSurvey limits the whole cluster to ten relocations a second.
	movesPerSurvey = 20
	// reportFor is how long a successful relocation is reported. Nothing tests the former owner again, so only time ends it.
	reportFor = 10 * time.Minute
)

// stage tells an owner which reports the leader needs about an emitter.
type stage string

const (
	stageSettled stage = ""        // It isn't known to fail, so only a lasting failure matters.
	stageMoved   stage = "moved"   // It has moved during an outage, so the first result decides.
	stageFailed  stage = "failed"  // It has failed from its owner, and moves on unless it has recovered.
	stageWaiting stage = "waiting" // It has failed from every node, so nothing matters until roundPause has passed.
)

// Relocated describes an emitter that has failed from some nodes, and then worked from another.
type Relocated struct {
	Ref        delivery.EmitterRef `json:"ref"`
	FailedFrom []string            `json:"failed_from"`
	WorksFrom  string              `json:"works_from"`
	// Reason is that of the last failure before the move.
	Reason string `json:"reason"`
}

// relocation is what the leader remembers about an emitter that has failed from a node.
type relocation struct {
	home string // its owner before the first move

	failing    bool     // according to the latest report
	failedFrom []string // the nodes that this round doesn't try again
	reason     string
	// fallback is where the emitter waits if every node fails: the latest node whose failure was not caused by its own
	// configuration. It is empty if there is none.
	fallback string

	movedTo string
	movedAt time.Time

	success     Relocated // the latest
	succeededAt time.Time
}

// untried returns those of the nodes from which the emitter hasn't failed in this round.
func (r *relocation) untried(nodes []string) []string {
	return without(nodes, r.failedFrom...)
}

// candidates returns the nodes to which the emitter may move next. If the destination is down, the emitter waits for it
// wherever its round ends, so that should not be a node with a fault of its own.
func (r *relocation) candidates(owner string, eligible []string, suspect map[string]bool) []string {
	untried := r.untried(eligible)
	if i := slices.IndexFunc(untried, func(id string) bool { return suspect[id] }); i >= 0 {
		return untried[i : i+1]
	}

	if len(untried) == 0 && r.mustReturn(owner, eligible) {
		return []string{r.fallback}
	}
	return untried
}

// mustReturn reports whether the owner is misconfigured, unlike a node that this round has tried before.
func (r *relocation) mustReturn(owner string, eligible []string) bool {
	isLatest := len(r.failedFrom) > 0 && r.failedFrom[len(r.failedFrom)-1] == owner
	return isLatest && r.fallback != owner && slices.Contains(eligible, r.fallback)
}

func without(nodes []string, unwanted ...string) []string {
	return slices.DeleteFunc(slices.Clone(nodes), func(id string) bool { return slices.Contains(unwanted, id) })
}

func (r *relocation) stage(owner string, eligible []string, now time.Time) stage {
	switch {
	case !r.failing:
		return stageSettled
	case !slices.Contains(r.failedFrom, owner):
		return stageMoved
	case len(r.untried(eligible)) == 0 && !r.mustReturn(owner, eligible) && now.Sub(r.movedAt) < roundPause:
		return stageWaiting
	}
	return stageFailed
}

// relocations has at most one entry for each emitter. The zero value is ready, and safe for concurrent use.
type relocations struct {
	mu sync.Mutex
	of map[delivery.EmitterRef]*relocation
}

// Relocated returns the emitters that have begun to work from another node in the last ten minutes. Only the leader knows any.
// It is safe for concurrent use.
func (p *Placer) Relocated() []Relocated {
	p.relocations.mu.Lock()
	defer p.relocations.mu.Unlock()

	var recent []Relocated
	for _, r := range p.relocations.of {
		if !r.failing && time.Since(r.succeededAt) < reportFor {
			recent = append(recent, r.success)
		}
	}
	return recent
}

// startSurvey starts a survey if one is due. It runs in the background, so that a slow node can't delay a failover.
func (p *Placer) startSurvey(ctx context.Context, now time.Time) {
	due := p.surveyed == nil && now.Sub(p.surveyedAt) >= surveyInterval
	if !due || p.Peers == nil || len(p.eligible) < 2 {
		return
	}

	requests := p.relocations.requests(p.Machine, p.eligible, now)
	surveyed := make(chan []reachReport, 1)
	p.surveyed = surveyed
	p.surveyedAt = now
	p.surveys.Go(func() { surveyed <- survey(ctx, p.Peers, requests) })
}

// relocate returns the moves that follow from a survey, if one has ended.
func (p *Placer) relocate(now time.Time) []move {
	var reports []reachReport
	select {
	case reports = <-p.surveyed:
		p.surveyed = nil
	default:
	}
	if len(reports) == 0 {
		return nil
	}

	p.settled = nil // A report may return an emitter to balancing.
	failed := p.relocations.record(p.Machine, reports, now, p.Logger)
	return p.relocations.moveOn(p.Machine, failed, p.eligible, now, p.Logger)
}

// requests returns the next survey's request for each eligible node. It also forgets the emitters that have been removed.
func (rs *relocations) requests(m *fsm.Machine, eligible []string, now time.Time) map[string]surveyRequest {
	rs.mu.Lock()
	defer rs.mu.Unlock()

	requests := map[string]surveyRequest{}
	for _, node := range eligible {
		requests[node] = surveyRequest{Emitters: map[stage][]delivery.EmitterRef{}}
	}

	for ref, r := range rs.of {
		e, exists := m.Ownership(ref)
		if !exists {
			delete(rs.of, ref)
			continue
		}

		// Without a report by now, the next attempt would say nothing about the outage that caused the move.
		if r.stage(e.Owner, eligible, now) == stageMoved && now.Sub(r.movedAt) >= roundPause {
			r.failing = false
		}

		request, asked := requests[e.Owner]
		if s := r.stage(e.Owner, eligible, now); asked && s != stageSettled {
			request.Emitters[s] = append(request.Emitters[s], ref)
		}
	}
	return requests
}

// record notes the reports that are still current, and returns the emitters that have failed.
func (rs *relocations) record(m *fsm.Machine, reports []reachReport, now time.Time, log *slog.Logger) (failed []fsm.Ownership) {
	rs.mu.Lock()
	defer rs.mu.Unlock()

	for _, v := range reports {
		e, exists := m.Ownership(v.Ref)
		if !exists || e.Epoch != v.Epoch || e.NextOwner != "" {
			continue
		}

		if v.Works {
			rs.recordSuccess(e, now, log)
		} else {
			rs.recordFailure(e, v, now)
			failed = append(failed, e)
		}
	}
	return failed
}

// recordFailure notes that an emitter fails from its owner. The caller holds mu.
func (rs *relocations) recordFailure(e fsm.Ownership, v reachReport, now time.Time) {
	if rs.of == nil {
		rs.of = map[delivery.EmitterRef]*relocation{}
	}
	if rs.of[e.Ref] == nil {
		rs.of[e.Ref] = &relocation{home: e.Owner}
	}

	// A new outage begins a new round, because the nodes that failed in an earlier one may have been repaired.
	r := rs.of[e.Ref]
	if !r.failing && now.Sub(r.movedAt) >= roundPause {
		r.failedFrom = nil
	}

	if !r.failing || r.fallback == e.Owner {
		r.fallback = ""
	}

	r.failing = true
	r.failedFrom = append(without(r.failedFrom, e.Owner), e.Owner)
	r.reason = v.Reason
	if !v.Misconfigured {
		r.fallback = e.Owner
	}
}

// recordSuccess notes that an emitter works from its owner. The caller holds mu.
func (rs *relocations) recordSuccess(e fsm.Ownership, now time.Time, log *slog.Logger) {
	r := rs.of[e.Ref]
	if r == nil {
		return
	}
	r.failing = false

	// If it had failed from here too, the destination has recovered. Only what an earlier round has shown remains true.
	if slices.Contains(r.failedFrom, e.Owner) {
		r.failedFrom = without(r.success.FailedFrom, e.Owner)
		if len(r.failedFrom) == 0 {
			delete(rs.of, e.Ref)
		}
		return
	}

	r.success = Relocated{Ref: e.Ref, FailedFrom: slices.Clone(r.failedFrom), WorksFrom: e.Owner, Reason: r.reason}
	r.succeededAt = now
	log.Warn("emitter works from another node", "channel", e.Channel, "emitter", e.Name, "owner", e.Owner, "failed_from", r.failedFrom)
}

// moveOn hands each failed emitter to the untried node with the fewest emitters, up to movesPerSurvey. The next survey
// reports the rest again, and also those whose move isn't committed.
func (rs *relocations) moveOn(m *fsm.Machine, failed []fsm.Ownership, eligible []string, now time.Time, log *slog.Logger) []move {
	rs.mu.Lock()
	defer rs.mu.Unlock()

	load := map[string]int{}
	for _, e := range m.Ownerships() {
		load[cmp.Or(e.NextOwner, e.Owner)]++
	}

	// Those that have gone longest without a move come first, so that long outages can't keep a new one waiting.
	slices.SortStableFunc(failed, func(a, b fsm.Ownership) int { return rs.of[a.Ref].movedAt.Compare(rs.of[b.Ref].movedAt) })

	// A node is suspect if any emitter has begun to work by leaving it.
	suspect := map[string]bool{}
	for _, r := range rs.of {
		for _, node := range r.success.FailedFrom {
			suspect[node] = true
		}
	}

	var moves []move
	for _, e := range failed {
		r := rs.of[e.Ref]
		nextRoundIsDue := len(r.untried(eligible)) == 0 && now.Sub(r.movedAt) >= roundPause
		if nextRoundIsDue {
			r.failedFrom = []string{e.Owner}
		}

		candidates := r.candidates(e.Owner, eligible, suspect)
		if len(candidates) == 0 || len(moves) == movesPerSurvey {
			continue
		}

		r.movedTo = slices.MinFunc(candidates, func(a, b string) int { return cmp.Compare(load[a], load[b]) })
		r.movedAt = now
		load[e.Owner]--
		load[r.movedTo]++

		log.Info("emitter fails from its node; trying another", "channel", e.Channel, "emitter", e.Name, "owner", e.Owner, "to", r.movedTo, "reason", r.reason)
		moves = append(moves, move{EmitterRef: e.Ref, Node: r.movedTo, IfEpoch: e.Epoch, Handover: true})
	}
	return moves
}

// annotate marks the placements of relocated emitters.
func (rs *relocations) annotate(placed []placement) {
	rs.mu.Lock()
	defer rs.mu.Unlock()

	for i := range placed {
		p := &placed[i]
		if r := rs.of[p.EmitterRef]; r != nil {
			p.Home = r.home
			p.FailedFrom = r.failedFrom
			p.Relocating = p.NextOwner != "" && p.NextOwner == r.movedTo
		}
	}
}

func (rs *relocations) forget() {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	rs.of = nil
}
