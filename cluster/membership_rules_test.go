package cluster

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/cluster/replica"
	"penstock/internal/testkit/bubble"
)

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
			"whole":          {func(*report) {}, true, true},
			"lacks payloads": {func(r *report) { r.PayloadComplete = false }, false, false},
			"is silent":      {func(r *report) { r.heard = r.heard.Add(-reportFresh - 1) }, false, false},
			"another disk":   {func(r *report) { r.Self.Voter = "n1@new" }, false, false},
			"in doubt":       {func(r *report) { r.InDoubt = true }, false, true},
		} {
			own := *n.c.base
			own.view = &view{} // no real report reaches it
			term := &leaderTerm{base: &own, raft: running.raft, ctx: running.ctx, ready: running.ready, grants: newGrants("n1")}
			own.view.st.leaderTerm = term
			r := report{Self: replica.Peer{ID: "n1"}, PayloadComplete: true, heard: time.Now()}
			c.change(&r)
			own.view.reports.put(r)
			require.Equal(t, c.votes, term.upToDate("n1") == nil, name)

			owners, _ := (&Cluster{base: &own}).Owners()
			require.False(t, owners[0].Eligible, "%s, without a lease", name)
			term.grants.grant("n1", true, time.Now(), time.Minute)
			owners, _ = (&Cluster{base: &own}).Owners()
			require.Equal(t, c.delivers, owners[0].Eligible, name)

			for age, moves := range map[time.Duration]bool{-1: false, 0: true} {
				term.since = time.Now().Add(-own.cfg.LeaseTTL - leaseMargin - age)
				_, mayMove := (&Cluster{base: &own}).Owners()
				require.Equal(t, moves, mayMove, "the last leader's leases end only after the margin")
			}
		}
	})
}
