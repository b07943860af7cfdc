package cluster

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/cluster/datadir"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

// These tests replace one of three voters, and kill a node in the middle of each step. Three of the four nodes stay alive,
// which is a majority before and after every step.

// role is a node's part in a replacement.
type role string

const (
	roleLeader  role = "leader"
	roleStaying role = "staying"
	roleOld     role = "old"
	roleNew     role = "new"
)

// interruption is one way to interrupt a replacement.
type interruption struct {
	step    memberOp
	reached []role // the followers that the step's entry can reach; the leader always stores it
	dies    role
	restart bool // the survivors restart, and so forget what is committed
	missed  bool // the staying follower is down from before the first step until the death
}

func (c interruption) String() string {
	return fmt.Sprintf("%s reaches %v, %s dies, restart %t, missed %t", c.step, c.reached, c.dies, c.restart, c.missed)
}

func allInterruptions() (all []interruption) {
	subsets := [][]role{nil}
	for _, follower := range []role{roleStaying, roleOld, roleNew} {
		for _, without := range subsets {
			subsets = append(subsets, append(slices.Clone(without), follower))
		}
	}

	for _, step := range []memberOp{opNonvoter, opPromote, opDemote, opRemove} {
		for _, reached := range subsets {
			for _, dies := range []role{roleLeader, roleStaying, roleOld, roleNew} {
				for _, restart := range []bool{false, true} {
					c := interruption{step: step, reached: reached, dies: dies, restart: restart}
					all = append(all, c)

					if !slices.Contains(reached, roleStaying) && dies != roleStaying {
						c.missed = true
						all = append(all, c)
					}
				}
			}
		}
	}
	return all
}

func TestAReplacementSurvivesADeathInEveryStep(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	for _, c := range allInterruptions() {
		bubble.Run(t, c.String(), c.play)
	}
}

// This is the quick selection. In each case, the survivors disagree about who may vote.
func TestAReplacementSurvivesTheLeadersDeathAtItsWorstMoments(t *testing.T) {
	t.Parallel()
	for _, c := range []interruption{
		{step: opNonvoter, reached: []role{roleNew}, dies: roleLeader},
		{step: opPromote, reached: []role{roleOld, roleNew}, dies: roleLeader, restart: true, missed: true},
		{step: opDemote, reached: []role{roleNew}, dies: roleLeader, restart: true, missed: true},
		{step: opDemote, reached: []role{roleOld}, dies: roleLeader, restart: true},
		{step: opRemove, reached: []role{roleOld}, dies: roleLeader},
		{step: opRemove, reached: []role{roleOld, roleNew}, dies: roleLeader, missed: true},
	} {
		bubble.Run(t, c.String(), c.play)
	}
}

func (c interruption) play(t *testing.T) {
	r := startReplacement(t)
	if c.missed {
		r.nodes[roleStaying].stop()
	}
	r.completeStepsBefore(c.step)

	// Begin the step, and offer a command behind it. Either may or may not be committed.
	for role, n := range r.nodes {
		if role != roleLeader && !slices.Contains(c.reached, role) {
			r.droppers.dropOn(n)
		}
	}
	r.beginStep(c.step)
	r.tryCommand("behind the step")

	r.nodes[c.dies].stop()
	r.droppers.stopDropping()
	var survivors []*testNode
	for role, n := range r.nodes {
		if role == c.dies {
			continue
		}
		if c.restart {
			n.stop()
		}
		survivors = append(survivors, n)
	}
	for _, n := range survivors {
		if n.c == nil {
			n.start()
		}
	}

	requireElection(t, survivors...)
	r.requireSurvivorsAgree(survivors)
}

// replacement is a cluster of three voters, and a new node that waits to be added.
type replacement struct {
	t            *testing.T
	nodes        map[role]*testNode
	droppers     entryDroppers
	acknowledged []string
}

func startReplacement(t *testing.T) *replacement {
	voters, leader, droppers := startClusterThatDropsEntries(t, 3)
	followers := otherNodes(voters, leader)

	n4 := newTestNode(t, "n4")
	n4.cfg.Seeds = leader.cfg.Seeds
	droppers[n4] = n4.startDroppingEntries()
	awaitRaft(t, n4)

	return &replacement{
		t:        t,
		nodes:    map[role]*testNode{roleLeader: leader, roleStaying: followers[0], roleOld: followers[1], roleNew: n4},
		droppers: droppers,
	}
}

// request asks the leader for one step. It uses force, so that the step is also allowed while the staying follower is down.
func (r *replacement) request(ctx context.Context, step memberOp) error {
	subject := r.nodes[roleNew]
	if step == opDemote || step == opRemove {
		subject = r.nodes[roleOld]
	}
	return r.nodes[roleLeader].c.change(ctx, memberChange{Op: step, ID: subject.id, Force: true})
}

// completeStepsBefore makes the steps that lead up to the given one. A demotion and a removal are alternatives, because
// both take the vote of the old node.
func (r *replacement) completeStepsBefore(step memberOp) {
	for _, earlier := range []memberOp{opNonvoter, opPromote} {
		if earlier == step {
			return
		}

		require.NoError(r.t, r.request(within(r.t, time.Second), earlier))
		r.tryCommand("after " + string(earlier))

		// The leader judges the next step by the nodes' reports.
		time.Sleep(2 * reportInterval)
	}
}

// beginStep makes the leader store the step's entry, and gives the entry time to reach the followers.
func (r *replacement) beginStep(step memberOp) {
	leader := r.nodes[roleLeader]
	before := raftMembersOf(leader)

	err := r.request(within(r.t, 100*time.Millisecond), step)
	require.NotEqual(r.t, before, raftMembersOf(leader), "the step has not begun: %v", err)
}

func (r *replacement) tryCommand(command string) {
	if _, err := r.nodes[roleLeader].c.Propose(within(r.t, 100*time.Millisecond), []byte(command)); err == nil {
		r.acknowledged = append(r.acknowledged, command)
	}
}

// requireSurvivorsAgree requires that every member gets all acknowledged commands, and that a removed node learns of its
// removal. No other node may exit.
func (r *replacement) requireSurvivorsAgree(survivors []*testNode) {
	t := r.t
	leader := awaitLeader(t, survivors...)
	commands := leader.sm.commands()
	require.Subset(t, commands, r.acknowledged)

	for _, n := range survivors {
		isMember := len(seatOf(raftMembersOf(leader), n.id)) > 0
		switch {
		case isMember:
			wait.Until(t, electionLimit, func() bool { return slices.Equal(n.sm.commands(), commands) }, "%s does not catch up", n.id)
			require.Empty(t, n.fatals, "%s has exited", n.id)
		case n == r.nodes[roleOld]:
			wait.Until(t, electionLimit, func() bool { return len(n.fatals) > 0 }, "%s does not learn of its removal", n.id)
			require.Equal(t, datadir.ExitRemoved, <-n.fatals)
		default:
			require.Empty(t, n.fatals, "%s has exited, although it can still be added", n.id)
		}
	}
}
