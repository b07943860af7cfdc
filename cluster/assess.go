package cluster

import (
	"cmp"
	"context"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster/fitness"
	"penstock/cluster/peer"
	"penstock/internal/loop"
)

// assessInterval must stay well below the time for which placement waits before it gives emitters to a returning node.
const assessInterval = 500 * time.Millisecond

// assessment is the leader's opinion of one member. Followers get a copy with each response to their reports.
type assessment struct {
	Lag     time.Duration `json:"lag,omitempty"`
	Fitness fitness.State `json:"fitness,omitempty"`
}

// assessMembers judges the members whenever this node leads (docs/internals/design/delivery.md#slow-nodes). A follower only keeps its
// timeline, so that it can tell a lag from the moment it is elected.
func (c *Cluster) assessMembers(ctx context.Context) {
	var (
		timeline fitness.Timeline
		judge    fitness.Judge
		judging  *leaderTerm
	)
	for range loop.Ticks(ctx, assessInterval) {
		now := time.Now()
		applied, _ := c.replica.State.Applied()
		timeline.Note(applied, now)

		t := c.view.readyTerm()
		if t == nil {
			continue
		}

		if t != judging {
			judging = t
			judge = fitness.Judge{}
			for id, a := range c.view.assessments() {
				judge.Inherit(id, a.Fitness, now)
			}
		}
		t.assess(&judge, &timeline, now)
	}
}

// assess publishes a new assessment of every member.
func (t *leaderTerm) assess(judge *fitness.Judge, timeline *fitness.Timeline, now time.Time) {
	all := map[string]assessment{}
	var voters []fitness.Voter
	for _, s := range t.raft.GetConfiguration().Configuration().Servers {
		r, _ := t.view.reports.ofVoter(string(s.ID))
		v := fitness.Voter{
			ID:          string(s.ID),
			Reporting:   now.Sub(r.heard) < reportFresh,
			MayOwn:      t.mayOwn(r),
			Incarnation: r.Self.Incarnation,
			LastIndex:   r.Self.LastIndex,
			Fsync:       r.Fsync,
			Lag:         timeline.Lag(r.Applied, r.heard),
		}
		all[v.ID] = assessment{Lag: v.Lag}
		if s.Suffrage == raft.Voter {
			voters = append(voters, v)
		}
	}

	before := t.view.assessments()
	unfit := judge.Update(voters, now)
	for _, v := range voters {
		all[v.ID] = assessment{Lag: v.Lag, Fitness: unfit[v.ID]}
		if v.Reporting && unfit[v.ID] != before[v.ID].Fitness {
			t.logger.Info("a node's fitness for work has changed", "peer", peer.NameOf(v.ID),
				"fitness", cmp.Or(string(unfit[v.ID]), "fit"), "fsync", v.Fsync.String(), "lag", v.Lag.String())
		}
	}
	t.view.setAssessments(all)
}

// mayOwn reports whether a node could run emitters by its own account.
func (b *base) mayOwn(r report) bool { return r.PayloadComplete && b.cfg.AcceptsEmitters(r.Extra) }

// A slow leader waits before it hands over, so that its successor has heard why. The wait doubles with each attempt,
// because even one that fails interrupts commits.
const (
	firstYieldDelay = 2 * reportInterval
	maxYieldDelay   = 5 * time.Minute
)

// yieldWhileSlow hands leadership to a fit node whenever this one leads although it is slow.
func (c *Cluster) yieldWhileSlow(ctx context.Context) {
	delay := firstYieldDelay
	waitingSince := time.Now()
	for range loop.Ticks(ctx, assessInterval) {
		fit := c.view.isFit(c.replica.VoterID())
		if fit {
			delay = firstYieldDelay
		}

		t := c.view.readyTerm()
		if fit || t == nil || !t.fitVotersSuffice() {
			waitingSince = time.Now()
			continue
		}
		if time.Since(waitingSince) < delay {
			continue
		}

		c.logger.Warn("handing over leadership, because this node is slower than the others")
		attempt, cancel := context.WithTimeout(ctx, memberTimeout)
		if _, err := c.changeHere(attempt, memberChange{Op: opTransfer}); err != nil {
			c.logger.Warn("the handover of leadership was not confirmed", "error", err)
		}
		cancel()

		delay = min(2*delay, maxYieldDelay)
		waitingSince = time.Now()
	}
}

// fitVotersSuffice reports whether one of the fit voters could lead, and commit without the others. If not, an election
// would gain nothing.
func (t *leaderTerm) fitVotersSuffice() bool {
	var fit tally
	for _, s := range t.raft.GetConfiguration().Configuration().Servers {
		id := string(s.ID)
		fit.count(s.Suffrage == raft.Voter, t.view.isFit(id) && t.inContact(id))
	}

	successor := t.successor()
	return fit.spare() >= 0 && successor != "" && t.view.isFit(successor)
}
