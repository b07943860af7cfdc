package cluster

import (
	"context"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/cluster/replica"
	"penstock/internal/testkit/bubble"
)

// remove is Cluster.Remove for a test that has no history.
func (n *testNode) remove(ctx context.Context, id string, force bool) error {
	_, err := n.c.Remove(ctx, id, force)
	return err
}

// historyFrom returns a Config.HistoryIn for a log whose entries from horizon on are history.
func historyFrom(horizon uint64) func(first, last uint64) (uint64, bool) {
	return func(first, last uint64) (uint64, bool) { return max(first, horizon), max(first, horizon) <= last }
}

// removalScene is what a leader knows when it is asked to remove "old". The history begins at entry 101. At first only "old"
// has it all, and the logs of "a" and "b" begin after entry 500.
type removalScene struct {
	old, a, b   report
	servers     []raft.Server
	elected     time.Time
	differences map[string]int
	force       bool
}

func newRemovalScene() *removalScene {
	member := func(id string, base uint64) report {
		return report{Self: replica.Peer{ID: id, LastIndex: 1000}, Base: base, Applied: 1000, PayloadComplete: true, heard: time.Now()}
	}
	return &removalScene{
		old: member("old", 0), a: member("a", 500), b: member("b", 500),
		servers: []raft.Server{{ID: "a"}, {ID: "b"}, {ID: "old"}},
		elected: time.Now().Add(-time.Hour),
	}
}

// check asks a copy of a running leader, with a view of its own so that no real report replaces those of the scene.
func (s *removalScene) check(running *leaderTerm) (HistoryLoss, error) {
	own := *running.base
	own.view = &view{}
	own.cfg.HistoryIn = historyFrom(101)
	own.cfg.StateDifferences = func(id string) int { return s.differences[id] }
	for _, r := range []report{s.old, s.a, s.b} {
		own.view.reports.put(r)
	}

	term := &leaderTerm{base: &own, self: "a", term: running.term, since: s.elected, trans: running.trans}
	return term.checkHistory(s.servers, memberChange{Op: opRemove, ID: "old", Force: s.force})
}

func TestARemovalWaitsOnlyForHistoryThatNoOtherLiveMemberHas(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		n := newTestNode(t, "n1")
		n.cfg.Single, n.cfg.GossipAddr, n.cfg.Seeds = true, "", nil
		n.start()
		awaitLeader(t, n)

		type scene = *removalScene
		longAgo := time.Now().Add(-time.Minute)
		for name, c := range map[string]struct {
			change func(scene)
			notYet string
			loss   HistoryLoss
		}{
			"nothing is copied":       {change: func(scene) {}, notYet: "a is copying it: 0%"},
			"a quarter is copied":     {change: func(s scene) { s.b.Base, s.b.HistoryCopy.Last = 400, 500 }, notYet: "b is copying it: 25%"},
			"one entry is missing":    {change: func(s scene) { s.b.Base, s.b.HistoryCopy.Last = 101, 500 }, notYet: "99%"},
			"all is copied":           {change: func(s scene) { s.b.Base, s.b.HistoryCopy.Last = 100, 500 }},
			"it has nothing older":    {change: func(s scene) { s.old.Base = 500 }},
			"it has received nothing": {change: func(s scene) { s.old.Applied, s.old.Self.LastIndex = 0, 0 }},
			"it has no vote":          {change: func(s scene) { s.servers[2].Suffrage = raft.Nonvoter }, notYet: "0%"},
			"a nonvoter has a copy":   {change: func(s scene) { s.b.Base, s.servers[1].Suffrage = 0, raft.Nonvoter }},
			"a new disk has a copy": {change: func(s scene) {
				s.b.Base, s.b.Self.Voter = 0, "b@new"
				s.servers = append(s.servers, raft.Server{ID: "b@new", Suffrage: raft.Nonvoter})
			}},

			"the other holder is silent":     {change: func(s scene) { s.b.Base, s.b.heard = 0, longAgo }, notYet: "a is copying"},
			"the other holder was removed":   {change: func(s scene) { s.b.Base, s.servers = 0, []raft.Server{{ID: "a"}, {ID: "old"}} }, notYet: "a is copying"},
			"the other holder is in doubt":   {change: func(s scene) { s.b.Base, s.b.InDoubt = 0, true }, notYet: "a is copying"},
			"the other holder is installing": {change: func(s scene) { s.b.Base, s.b.PayloadComplete = 0, false }, notYet: "a is copying"},
			"the other holder lags a little": {change: func(s scene) { s.b.Base, s.b.Self.LastIndex = 0, 500 }},
			"the other holder leaves a gap":  {change: func(s scene) { s.b.Base, s.b.Self.LastIndex = 0, 499 }, notYet: "last live member"},
			"a joiner has received nothing":  {change: func(s scene) { s.b.Base, s.b.Applied, s.b.Self.LastIndex = 0, 0, 0 }, notYet: "a is copying"},
			"the other holder differs": {
				change: func(s scene) { s.b.Base, s.differences = 0, map[string]int{"b": 2, "a": 1, "old": 1} },
				notYet: "a is copying",
			},
			"it differs": {
				change: func(s scene) { s.differences = map[string]int{"old": 2, "a": 1, "b": 1} },
				notYet: "the state of old differs from theirs; use force",
			},
			"it differs, and another has a copy": {change: func(s scene) { s.b.Base, s.differences = 0, map[string]int{"old": 2, "a": 1, "b": 1} }},

			"nobody has space": {
				change: func(s scene) { s.a.HistoryCopy.Obstacle, s.b.HistoryCopy.Obstacle = ObstacleSpace, ObstacleSpace },
				notYet: "no other member has the space",
			},
			"one has space": {change: func(s scene) { s.a.HistoryCopy.Obstacle = ObstacleSpace }, notYet: "b is copying"},
			"each has its obstacle": {
				change: func(s scene) { s.a.HistoryCopy.Obstacle, s.b.HistoryCopy.Obstacle = ObstacleSpace, ObstacleMaxAge },
				notYet: "a lacks the space for it, and b may not store it because of its wal.max_age",
			},

			"forced":                      {change: func(s scene) { s.force = true }, loss: HistoryLost},
			"forced without need":         {change: func(s scene) { s.force, s.b.Base = true, 0 }},
			"silent":                      {change: func(s scene) { s.old.heard = longAgo }, loss: HistoryLost},
			"silent, and copied":          {change: func(s scene) { s.old.heard, s.b.Base = longAgo, 0 }},
			"never heard":                 {change: func(s scene) { s.old = report{} }, loss: HistoryMaybeLost},
			"silent before the election":  {change: func(s scene) { s.old.heard, s.elected = longAgo, time.Now() }, notYet: "waiting for its report"},
			"not heard by a new leader":   {change: func(s scene) { s.old, s.elected = report{}, time.Now() }, notYet: "waiting for its report"},
			"a new leader has it all":     {change: func(s scene) { s.old, s.elected, s.a.Base = report{}, time.Now(), 0 }},
			"repeated after a loss":       {change: func(s scene) { s.servers = s.servers[:2] }, loss: HistoryLost},
			"repeated after a whole copy": {change: func(s scene) { s.servers, s.b.Base = s.servers[:2], 0 }},
		} {
			s := newRemovalScene()
			c.change(s)
			loss, err := s.check(n.c.view.leaderTerm())

			require.Equal(t, c.loss, loss, name)
			if c.notYet == "" {
				require.NoError(t, err, name)
				continue
			}
			require.ErrorIs(t, err, ErrNotYet, name)
			require.ErrorContains(t, err, c.notYet, name)
		}
	})
}

func TestALossOfHistoryReachesTheCallerOnEveryPath(t *testing.T) {
	t.Parallel()

	for name, c := range map[string]struct{ askLeader, removeLeader bool }{
		"asked on the leader":       {askLeader: true},
		"forwarded":                 {},
		"the leader removes itself": {askLeader: true, removeLeader: true},
		"the leader is removed":     {removeLeader: true},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				// Every member seems to have history of its own.
				nodes := newTestNodes(t, 3)
				useLongTimers(nodes)
				for _, n := range nodes {
					n.cfg.HistoryIn = func(first, _ uint64) (uint64, bool) { return first, true }
					n.cfg.Removed = func(error) {}
				}
				startAll(nodes)
				leader := awaitLeader(t, nodes...)
				time.Sleep(2 * reportFresh)

				followers := otherNodes(nodes, leader)
				asked, victim := followers[0], followers[1]
				if c.askLeader {
					asked = leader
				}
				if c.removeLeader {
					victim = leader
				}

				_, err := asked.c.Remove(within(t, 8*time.Second), victim.id, withoutForce)
				require.NotErrorIs(t, err, ErrNotYet, "waiting can't give the cluster a spare voter")
				require.ErrorContains(t, err, "would also give up history")

				loss, err := asked.c.Remove(within(t, 8*time.Second), victim.id, withForce)
				require.NoError(t, err)
				require.Equal(t, HistoryLost, loss)

				time.Sleep(2 * reportFresh)
				for _, n := range otherNodes(nodes, victim) {
					noop, loss, err := n.c.ChangeIsNoop(t.Context(), "remove", victim.id, withoutForce)
					require.NoError(t, err)
					require.True(t, noop)
					require.Equal(t, HistoryLost, loss, "repeated on %s", n.id)
				}
			})
		})
	}
}
