package e2e

// These tests upgrade from the last release to this build. "make test-upgrade" builds that release, and runs them.
// Each lets the release leave work behind, upgrades, compares what the API shows, and then finishes the work.
//
//	upgrade_test.go              the ways to upgrade
//	upgrade_work_test.go         the kinds of work that are left behind; add a new feature here
//	upgrade_steps_test.go        the requests of which that work consists
//	upgrade_compare_test.go      what is compared, and what may differ
//	upgrade_harness_test.go      the cluster
//	upgrade_destination_test.go  the webhooks' destination

import (
	"fmt"
	"net/http"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/wait"
)

// This follows docs/operate/upgrade.md, and takes one node back on the way.
func TestUpgradeOneNodeAtATimeUnderLoad(t *testing.T) {
	u := startUpgrade(t)
	n1, n2, n3 := u.nodes[0], u.nodes[1], u.nodes[2]
	u.leaveWork("before")
	endJob := u.startLongJob()
	before := u.record()
	u.startLoad()

	t.Log("one node is upgraded, and both versions take requests and lead")
	u.restart(n1, u.next)
	for _, leader := range []*process{n1, n3} {
		u.makeLeader(leader)
		u.checkEverydayRequests(n1)
		u.checkEverydayRequests(n3)
		u.checkSameState()
	}
	u.leaveWork("mixed")
	u.checkSameState()
	u.awaitLevelWarning(n3, "An older version is still running on n2 and n3.")

	t.Log("with two nodes upgraded, one goes back with files that this build wrote")
	u.restart(n2, u.next)
	u.makeLeader(n2)
	u.snapshot(n1)
	u.restart(n1, u.previous)
	u.checkSameState()

	t.Log("the level rises only with the last node")
	u.restart(n1, u.next)
	u.checkLevelIsStill(u.previous.level)
	u.restart(n3, u.next)
	u.awaitLevel(u.next.level)

	u.stopLoad()
	endJob()
	u.checkUnchanged(before)
	u.finishWork()
}

// After a kill, this build applies the release's last log entries again, and must get the states that the release got.
func TestUpgradeAfterAKillOfAllNodes(t *testing.T) {
	u := startUpgrade(t)
	u.leaveWork("before")
	endJob := u.startLongJob()
	before := u.record()

	// With its snapshot, one node keeps the state that the release has computed, which the others must match.
	u.snapshot(u.nodes[0])
	u.killAll()
	u.startAll(u.next)
	u.awaitLevel(u.next.level)

	u.checkUnchanged(before)
	endJob()
	u.checkPreviousReleaseIsRefused()
	u.finishWork()
}

func TestUpgradeUnderAPinnedLevelCanBeRolledBack(t *testing.T) {
	u := startUpgrade(t)
	n1, n2, n3 := u.nodes[0], u.nodes[1], u.nodes[2]
	pin := fmt.Sprint("PENSTOCK_CLUSTER_MAX_FEATURE_LEVEL=", u.previous.level)
	u.leaveWork("before")
	before := u.record()

	t.Log("this build works under the pin")
	u.stopAll()
	u.startAll(u.next, pin)
	u.checkUnchanged(before)
	u.leaveWork("pinned")
	u.checkLevelIsStill(u.previous.level)
	u.awaitLevelWarning(n1, "cluster.max_feature_level pins the level on n1, n2 and n3.")

	t.Log("the release finishes the work, from a snapshot of this build on one node and from its checkpoints on the others")
	u.snapshot(n1)
	u.stopAll()
	u.startAll(u.previous)
	u.checkUnchanged(before)
	u.finishWork()

	t.Log("in a second upgrade, one pin is enough to hold the level")
	u.restart(n3, u.next, pin)
	u.restart(n2, u.next)
	u.restart(n1, u.next)
	u.awaitLevelWarning(n1, "cluster.max_feature_level pins the level on n3.")
	u.checkLevelIsStill(u.previous.level)

	u.restart(n3, u.next)
	u.awaitLevel(u.next.level)
	u.checkSameState()
}

func TestUpgradeByRestoringABackupOfTheRelease(t *testing.T) {
	u := startUpgrade(t)
	u.leaveWork("before")
	before := u.record()
	backup := filepath.Join(t.TempDir(), "backup")
	u.mustRun(u.previous, "backup", "--to", backup, "--reason", "before the upgrade")
	u.killAll()

	t.Log("this build restores one node, and two more join it")
	u.layOutCluster()
	first := u.nodes[0]
	runOnBackup(t, "", "backup", "verify", backup)
	restored := runOnBackup(t, "", "restore", "--from", backup, "--config", first.Config)
	u.isRestored = true
	for _, p := range u.nodes {
		u.start(p, u.next)
	}
	for _, p := range u.nodes[1:] {
		first.cli("join", p.ID, "--voter")
	}
	u.cluster.WaitReady()
	u.awaitLevel(u.next.level)

	require.True(t, restored.Held)
	first.resumeCluster()
	u.checkUnchanged(before)
	u.finishWork()
}

// checkEverydayRequests takes a channel from its creation to its deletion, with all requests going to one node.
func (u *upgrade) checkEverydayRequests(via *process) {
	// An election can leave the outcome of any request open, so a failed round starts again with another channel.
	wait.For(u.t, "everyday requests through "+via.ID, func() error {
		u.rounds++
		return u.everydayRequests(via.Client(), fmt.Sprint("everyday-", u.rounds))
	})
}

func (u *upgrade) everydayRequests(c *client.Client, channel string) error {
	const letters = 3
	ctx, hook := u.t.Context(), channel+"/hook"

	u.destination.failWith(hook, http.StatusUnprocessableEntity)
	if _, err := c.PutChannel(ctx, channel, channelSpec(channel, "", u.webhook(hook, oneAttempt)), client.PutOptions{}); err != nil {
		return fmt.Errorf("create the channel: %w", err)
	}
	sendByID(u.t, c, channel, numbered(0, letters, failing))
	letter := u.awaitLetters(channel, "dead", letters)[0]

	if _, err := c.DeadLetter(ctx, letter.ID); err != nil {
		return fmt.Errorf("show a dead letter: %w", err)
	}

	u.destination.repair(hook)
	replayed, err := c.Replay(ctx, apitype.ActionRequest{IDs: []string{letter.ID}, Reason: "repaired"})
	if err != nil || replayed.Counts["delivered"] != 1 {
		return fmt.Errorf("replay a dead letter: %+v, %v", replayed, err)
	}

	if _, err := c.Status(ctx, 1); err != nil {
		return fmt.Errorf("get the status: %w", err)
	}
	if _, err := c.DeleteChannel(ctx, channel, client.DeleteOptions{Discard: true, Reason: "done"}); err != nil {
		return fmt.Errorf("delete the channel with its dead letters: %w", err)
	}
	return nil
}

// checkPreviousReleaseIsRefused checks that the release can neither return nor join once the level has risen.
func (u *upgrade) checkPreviousReleaseIsRefused() {
	if !u.raisesLevel() {
		return
	}

	member := u.nodes[1]
	require.Zero(u.t, member.Terminate())
	u.start(member, u.previous)
	require.Equal(u.t, exitNewerData, member.WaitExit())
	u.start(member, u.next)
	member.WaitReady()

	outsider := u.add("n4")
	u.start(outsider, u.previous)
	u.leave(outsider)
	wait.For(u.t, "the refusal of a new member for its level", func() error {
		err := u.c.SetMember(u.t.Context(), outsider.ID, "nonvoter")
		require.Error(u.t, err)
		return mustContain(err.Error(), "node n4 allows at most")
	})
	outsider.Kill()
}
