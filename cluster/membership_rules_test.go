package cluster

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/cluster/replica"
	"penstock/internal/testkit/bubble"
)

// The leader lets a node become a voter, or deliver events, only if its status report is recent, is from its current
// disk, and says that it has the payloads of all undelivered events. A node that may have lost the end of its log (is
// in doubt) may deliver but not vote.
func TestALeaderTrustsOnlyANodeThatHasJustReportedEveryNeededEntry(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		n := newTestNode(t, "n1")
		n.cfg.Single, n.cfg.GossipAddr, n.cfg.Seeds = true, "", nil
		n.start()
		awaitLeader(t, n)
		running := n.c.view.leaderTerm()

		for name, c := range map[string]struct {
			change          func(*report)
			votes, delivers bool
		}{
			"whole":          {change: func(*report) {}, votes: true, delivers: true},
			"lacks payloads": {change: func(r *report) { r.PayloadComplete = false }},
			"is silent":      {change: func(r *report) { r.heard = r.heard.Add(-reportFresh - 1) }},
			"another disk":   {change: func(r *report) { r.Self.Voter = "n1@new" }},
			"in doubt":       {change: func(r *report) { r.InDoubt = true }, delivers: true},
		} {
			// The leader's term is copied with an empty view, so that no real report replaces that of the test.
			own := *n.c.base
			own.view = &view{}
			term := &leaderTerm{base: &own, raft: running.raft, ctx: running.ctx, ready: running.ready, grants: newGrants("n1")}
			own.view.st.leaderTerm = term

			r := report{Self: replica.Peer{ID: "n1"}, PayloadComplete: true, heard: time.Now()}
			c.change(&r)
			own.view.reports.put(r)
			require.Equal(t, c.votes, term.upToDate("n1") == nil, name)

			owners, _ := (&Cluster{base: &own}).Owners()
			require.False(t, owners[0].Eligible, "%s, without a lease", name)
			term.grants.grant("n1", asVoter, time.Now(), time.Minute)
			owners, _ = (&Cluster{base: &own}).Owners()
			require.Equal(t, c.delivers, owners[0].Eligible, name)

			// Emitters may move once the term is as old as a lease plus the margin, and not a nanosecond earlier.
			for age, moves := range map[time.Duration]bool{-1: false, 0: true} {
				term.since = time.Now().Add(-own.cfg.LeaseTTL - leaseMargin - age)
				_, mayMove := (&Cluster{base: &own}).Owners()
				require.Equal(t, moves, mayMove, "the last leader's leases end only after the margin")
			}
		}
	})
}

func TestAQuorumRuleSaysNotYetOnlyIfASilentVotersReturnWouldHelp(t *testing.T) {
	for name, c := range map[string]struct {
		before, after tally
		force, notYet bool
	}{
		"three to two":                         {before: tally{3, 3}, after: tally{2, 2}},
		"three to two, one silent":             {before: tally{3, 2}, after: tally{2, 1}},
		"three to two with force, one silent":  {before: tally{3, 2}, after: tally{2, 1}, force: true, notYet: true},
		"five to four, one silent":             {before: tally{5, 4}, after: tally{4, 3}, notYet: true},
		"three to four, the new one is silent": {before: tally{3, 3}, after: tally{4, 3}, notYet: true},
		"the only voter":                       {before: tally{1, 1}, force: true},
	} {
		err := checkTolerance("n1", c.before, c.after, c.force)
		require.ErrorIs(t, err, ErrRejected, name)
		require.Equal(t, c.notYet, errors.Is(err, ErrNotYet), name)
	}
}
