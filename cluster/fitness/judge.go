// Package fitness decides which voters are too slow for work, from their fsync times and their lag. It holds only the
// rules: the leader feeds it with the nodes' reports and acts on the result. See docs/internals/design/delivery.md#slow-nodes.
package fitness

import (
	"cmp"
	"slices"
	"time"
)

// State is the leader's judgement of a node.
type State string

const (
	// Fit is a node that may do any work.
	Fit State = ""
	// Slow is a node that hands over leadership and emitters, but stays ready. Its disk is much slower than those of the
	// majority, or it had such trouble within the last minute.
	Slow State = "slow"
	// Behind is a node that lags so far that it gets no owner lease, and so is not ready.
	Behind State = "behind"
)

const (
	// A disk is slow if its fsyncs exceed both slowFloor and slowFactor times those of the majority, in slowReports reports
	// in a row.
	slowFloor   = 20 * time.Millisecond
	slowFactor  = 5
	slowReports = 5

	// A node is behind from a lag of behindLag, until its lag is below caughtUpLag.
	behindLag   = 5 * time.Second
	caughtUpLag = 3 * time.Second

	// probation is how long a node stays Slow after its trouble has ended, so that work does not move back and forth.
	probation = time.Minute
)

// Voter is what the leader knows of one voter. Only ID counts unless Reporting is set.
type Voter struct {
	ID        string
	Reporting bool // its last report is fresh
	MayOwn    bool // nothing but its speed could keep it from taking work

	Incarnation uint64        // changes when the node restarts
	LastIndex   uint64        // the durable end of its log
	Fsync       time.Duration // 0 if it has not written lately
	Lag         time.Duration
}

// Judge remembers the recent past of each voter. The zero value is ready for use. It is not safe for concurrent use.
type Judge struct{ records map[string]*record }

type record struct {
	last  Voter
	state State // as last returned

	slowStreak int
	behind     bool
	keptUp     bool // it has been up to date since it last started or was out of reach

	// These are the ends of its probation after a slow disk, and after a lag.
	diskProbation, lagProbation time.Time
}

// Inherit continues the previous leader's judgement of a voter. Without it, a slow leader would get its work back as soon
// as it had handed over.
func (j *Judge) Inherit(id string, state State, now time.Time) {
	if j.records == nil {
		j.records = map[string]*record{}
	}

	r := &record{state: state, behind: state == Behind}
	if state == Slow {
		r.diskProbation = now.Add(probation)
	}
	j.records[id] = r
}

// Update takes all voters, including the leader, and returns the states of the unfit ones. These are always a minority, and
// there are none unless a fit voter can take their work.
func (j *Judge) Update(voters []Voter, now time.Time) map[string]State {
	usual, known := majorityOf(voters)
	records := map[string]*record{}
	var suspects []*record
	for _, v := range voters {
		r := cmp.Or(j.records[v.ID], &record{})
		r.observe(v, usual, known, now)
		records[v.ID] = r
		if r.deserves(now) != Fit {
			suspects = append(suspects, r)
		}
	}
	j.records = records

	slices.SortStableFunc(suspects, func(a, b *record) int { return cmp.Compare(a.rank(now), b.rank(now)) })
	minority := (len(voters) - 1) / 2
	unfit := map[string]State{}
	for _, r := range suspects[:min(len(suspects), minority)] {
		unfit[r.last.ID] = r.deserves(now)
	}

	canTakeWork := func(v Voter) bool {
		return v.Reporting && v.MayOwn && unfit[v.ID] == Fit && !records[v.ID].behind
	}
	if !slices.ContainsFunc(voters, canTakeWork) {
		clear(unfit)
	}

	for id, r := range records {
		r.state = unfit[id]
	}
	return unfit
}

// speed is an fsync time and a lag.
type speed struct{ fsync, lag time.Duration }

// majorityOf returns the best figures that a majority of the voters achieves. Only a minority can be worse than these, so
// nothing stands out if all are equally slow. known is false if no majority reports.
func majorityOf(voters []Voter) (_ speed, known bool) {
	var fsyncs, lags []time.Duration
	for _, v := range voters {
		if v.Reporting {
			fsyncs = append(fsyncs, v.Fsync)
			lags = append(lags, v.Lag)
		}
	}

	majority := len(voters)/2 + 1
	if len(lags) < majority {
		return speed{}, false
	}

	slices.Sort(fsyncs)
	slices.Sort(lags)
	return speed{fsync: fsyncs[majority-1], lag: lags[majority-1]}, true
}

// observe compares a voter's newest figures with those of the majority, if these are known.
func (r *record) observe(v Voter, usual speed, known bool, now time.Time) {
	previous := r.last
	r.last = v
	if !v.Reporting || v.Incarnation != previous.Incarnation {
		r.keptUp = false
		r.slowStreak = 0
	}
	if !v.Reporting || !known {
		return
	}

	r.observeLag(v.Lag, usual.lag, now)

	// A report without new entries only repeats old fsyncs, and a node that catches up writes far more in each.
	if v.LastIndex != previous.LastIndex && !r.behind {
		r.observeFsync(v.Fsync, usual.fsync, now)
	}
}

func (r *record) observeLag(lag, usual time.Duration, now time.Time) {
	switch {
	case lag < caughtUpLag:
		r.behind = false
		r.keptUp = true
	case lag >= behindLag && usual < caughtUpLag:
		r.behind = true
	}

	// A node that is only catching up after an absence needs no probation, unlike one that fell behind while it ran.
	if r.behind && r.keptUp {
		r.lagProbation = now.Add(probation)
	}
}

func (r *record) observeFsync(fsync, usual time.Duration, now time.Time) {
	if fsync <= max(slowFloor, slowFactor*usual) {
		r.slowStreak = 0
		return
	}

	r.slowStreak++
	if r.slowStreak >= slowReports {
		r.diskProbation = now.Add(probation)
	}
}

// deserves returns the state that the voter would have without regard to the others.
func (r *record) deserves(now time.Time) State {
	switch {
	case !r.last.Reporting: // It gets no work anyway, and must not take the place of another unfit node.
		return Fit
	case r.behind:
		return Behind
	case now.Before(r.diskProbation), now.Before(r.lagProbation):
		return Slow
	}
	return Fit
}

// rank orders the suspects when there are too many, starting with the one that does the most harm. Among equals, a node that
// is already unfit stays so, which keeps leadership from circling when slowness follows the leader.
func (r *record) rank(now time.Time) int {
	newcomer := 0
	if r.state == Fit {
		newcomer = 1
	}

	switch {
	case r.behind:
		return newcomer
	case now.Before(r.diskProbation):
		return 2 + newcomer
	}
	return 4 + newcomer
}
