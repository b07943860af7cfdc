package e2e

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/destination"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

// The test upgrades from the binary under test to one with the build tag nextlevel. That one knows one more feature
// level, with one feature: this type of a channel.
const nextLevelType = "next-level"

// Every node leads a mixed cluster with each binary: on the way up, or on the way back while the level is held.
func TestRollingUpgradeUnderLoadLosesNothing(t *testing.T) {
	systems.Only(t)
	old, next := binary, buildNextLevel(t)
	u := startUpgrade(t, old)
	n1, n2, n3 := u.nodes[0], u.nodes[1], u.nodes[2]

	u.restart(n1, next)
	u.leadInTurnAtOldLevel()
	u.useFeatures("mixed")
	u.restart(n2, next)
	u.leadInTurnAtOldLevel()
	u.checkLeaderRejectsForOldNode(n3)
	// A deletion must remove the same rows on both builds.
	require.NoError(t, errorOf(u.c.DeleteChannel(t.Context(), "mixed", client.DeleteOptions{Discard: true, Reason: "test"})))

	t.Log("all nodes are upgraded, and one holds the level")
	u.restart(n3, next, fmt.Sprint("PENSTOCK_CLUSTER_MAX_FEATURE_LEVEL=", u.oldLevel))
	u.leadInTurnAtOldLevel()
	u.checkRejected(n3, "waiting for n3")

	t.Log("one node goes back, with files that the next release wrote")
	u.snapshot(n1)
	u.restart(n1, old)
	u.restart(n3, next)
	u.leadInTurnAtOldLevel()

	t.Log("the level rises after the last upgrade")
	u.restart(n1, next)
	for _, p := range u.nodes {
		wait.For(t, p.ID+" accepts the new feature", func() error {
			if status, body := p.putNewFeature(); status >= 300 {
				return fmt.Errorf("%d %s", status, body)
			}
			return nil
		})
		require.EqualValues(t, u.oldLevel+1, p.metric("penstock_fsm_feature_level"))
	}
	u.checkOldNodeCannotJoin()

	t.Log("going back now fails, and does no harm")
	require.Zero(t, n2.Terminate())
	n2.Binary = old
	n2.Start()
	require.Equal(t, 13, n2.WaitExit())
	n2.Binary = next
	n2.Start()
	n2.WaitReady()
	u.checkNothingLost()
}

// Both binaries of the test above come from one source. Only this one shows that two releases work together.
func TestRollingUpgradeFromThePreviousReleaseLosesNothing(t *testing.T) {
	systems.Only(t)
	previous := os.Getenv("PENSTOCK_PREVIOUS")
	if previous == "" {
		systems.RunsWith(t, "test-upgrade")
	}
	u := startUpgrade(t, previous)
	leadInTurn := func() {
		for _, leader := range u.nodes {
			u.makeLeader(leader)
			u.load.waitAcks(100)
		}
		u.checkSameHashes()
	}
	n1, n2, n3 := u.nodes[0], u.nodes[1], u.nodes[2]

	u.restart(n1, binary)
	leadInTurn()
	u.useFeatures("mixed")
	u.restart(n2, binary)
	leadInTurn()

	t.Log("one node goes back, with files that this build wrote")
	u.snapshot(n1)
	u.restart(n1, previous)
	leadInTurn()

	u.restart(n1, binary)
	u.restart(n3, binary)
	u.checkNothingLost()
}

func (u *upgrade) restart(p *process, binary string, env ...string) {
	require.Zero(u.t, p.Terminate())
	u.load.waitAcks(100)
	p.Binary, u.cluster.Env = binary, env
	p.Start()
	p.WaitReady()
}

func (u *upgrade) snapshot(p *process) {
	wait.For(u.t, "a snapshot on "+p.ID, func() error { return p.Client().Snapshot(u.t.Context()) })
}

func (p *process) putNewFeature() (status int, body string) {
	spec := channelSpec("new", `"type":"`+nextLevelType+`"`, `{"name":"e","kind":"stdout"}`)
	return p.do(http.MethodPut, "/v1/channels/new", "application/json", spec)
}

// leadInTurnAtOldLevel checks that every upgraded node rejects the new feature, whichever node leads.
func (u *upgrade) leadInTurnAtOldLevel() {
	for _, leader := range u.nodes {
		u.makeLeader(leader)
		u.load.waitAcks(100)
		for _, p := range u.nodes {
			require.EqualValues(u.t, u.oldLevel, p.metric("penstock_fsm_feature_level"))
			if p.Binary != binary {
				u.checkRejected(p, nextLevelType+" needs feature level")
			}
		}
	}
	u.checkSameHashes()
}

func (u *upgrade) checkRejected(p *process, reason string) {
	wait.For(u.t, p.ID+" rejects the new feature", func() error {
		status, body := p.putNewFeature()
		if status >= 500 { // an election
			return fmt.Errorf("%d %s", status, body)
		}
		require.Equal(u.t, http.StatusConflict, status, body)
		require.Contains(u.t, body, reason)
		return nil
	})
}

// checkLeaderRejectsForOldNode sends the feature to the only old node, which does not recognize it as new, and so forwards it.
func (u *upgrade) checkLeaderRejectsForOldNode(old *process) {
	wait.For(u.t, "the leader rejects the new feature", func() error {
		u.makeLeader(u.nodes[0])
		status, body := old.putNewFeature()
		if strings.Contains(body, nextLevelType+" needs feature level") {
			return nil
		}
		old.do(http.MethodDelete, "/v1/channels/new", "", nil) // the old node may have won an election
		return fmt.Errorf("%d %s", status, body)
	})
}

// checkSameHashes compares the states of the running versions at one index. The load pauses for that.
func (u *upgrade) checkSameHashes() {
	u.load.pause.Lock()
	defer u.load.pause.Unlock()
	waitApplied(u.t, u.group)
}

func (u *upgrade) checkOldNodeCannotJoin() {
	n4 := u.add("n4") // runs the old release
	n4.Start()
	wait.For(u.t, "the old node is rejected for its level", func() error {
		err := u.c.SetMember(u.t.Context(), "n4", "nonvoter")
		require.Error(u.t, err)
		if strings.Contains(err.Error(), "node n4 allows at most") {
			return nil
		}
		return err
	})
	n4.Kill()
	u.nodes = u.nodes[:3]
}

// upgrade is a cluster with dead letters in the channel "orders", and steady load on the channel "load".
type upgrade struct {
	*buried
	load     *writers
	oldLevel int // the feature level of the old binary
}

// startUpgrade lets the old binary write dead letters, delivered files, snapshots and a log after them.
func startUpgrade(t *testing.T, old string) *upgrade {
	t.Helper()
	u := &upgrade{buried: buryIn(t, options{Binary: old}, 10)}
	u.oldLevel = int(u.nodes[0].metric("penstock_fsm_supported_feature_level"))
	spec := channelSpec("load", "", fileEmitter("files", "out", ""))
	_, err := u.c.PutChannel(t.Context(), "load", spec, client.PutOptions{})
	require.NoError(t, err)
	waitOwned(t, u.c, "load")
	u.load = startWriters(t, "load", u.addresses(), 3, 5)
	t.Cleanup(func() { u.load.halt() })
	u.load.waitAcks(500)
	for _, p := range u.nodes {
		u.snapshot(p)
	}
	u.load.waitAcks(500)
	return u
}

func (u *upgrade) makeLeader(p *process) {
	u.t.Helper()
	wait.For(u.t, p.ID+" leads", func() error {
		if u.leader() == p {
			return nil
		}
		return u.c.Transfer(u.t.Context(), p.ID)
	})
}

// checkNothingLost checks events, state hashes, deliveries, remembered ids and dead letters.
func (u *upgrade) checkNothingLost() {
	t := u.t
	acked := u.load.halt()
	waitDelivered(t, u.c, "load")
	stored := checkStored(t, u.group, "load", acked)
	delivered := deliveredFiles(t, u.group, "out")
	for id := range acked {
		require.Positive(t, delivered[id], "%s was acknowledged but not delivered", id)
	}

	sendByID(t, u.c, "orders", batch("d", 0, len(u.ids)))
	require.EqualValues(t, len(u.ids), u.ledger(u.c).Accepted, "ids that the old build accepted are duplicates")

	u.receiver.Script("it")
	wait.For(t, "the old build's dead letters are replayed", func() error {
		result, err := u.c.Replay(t.Context(), apitype.ActionRequest{IDs: u.ids, Reason: "upgraded"})
		if err == nil && u.ledger(u.c).Dead > 0 {
			return fmt.Errorf("results: %v", result.Counts)
		}
		return err
	})
	u.sameIDs()
	require.EqualValues(t, len(u.ids), u.ledger(u.c).Delivered)
	waitApplied(t, u.group)
	t.Logf("%d events acknowledged, %d stored", len(acked), len(stored))
}

// buildNextLevel builds the stand-in for the next release.
func buildNextLevel(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "penstock")
	build := exec.CommandContext(t.Context(), "go", "build", "-tags", "nextlevel", "-o", path, "penstock/cmd/penstock")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	out, err := build.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return path
}

// useFeatures creates a channel, and leaves it with offsets, verdicts, a parked key, dead letters, a job and a paused
// emitter.
func (u *upgrade) useFeatures(channel string) {
	t, ctx := u.t, u.t.Context()
	u.receiver.Script(channel, destination.Step{Status: 410})
	u.receiver.Script(channel+"-copies", destination.Step{})
	spec := fmt.Appendf(nil, `{"name":%q,"semantics":"at-least-once","order":"key","on_missing_key":"unordered","emitters":[%s,%s]}`, channel,
		webhookEmitter("failing", u.web+"/hook/"+channel, `"filter":"data.n % 2 == 0","dead_letter":{"max_retries":0}`),
		webhookEmitter("copies", u.web+"/hook/"+channel+"-copies", `"rate":"1000/s"`))
	_, err := u.c.PutChannel(ctx, channel, spec, client.PutOptions{})
	require.NoError(t, err)
	sendByID(t, u.c, channel, batch("unordered", 0, 10))
	keyed := `[{"specversion":"1.0","id":"k","source":"/s","type":"t","subject":"key","data":{"n":0}}]`
	_, err = u.c.Send(ctx, channel, []byte(keyed), batchType, client.SendOptions{Source: "file", Offset: &apitype.SourceOffset{Position: 7}})
	require.NoError(t, err)

	dead := u.awaitLetters(channel, "dead", 5)
	u.awaitLetters(channel, "parked", 1)
	_, err = u.c.Discard(ctx, apitype.ActionRequest{IDs: []string{dead[0].ID}, Reason: "test"})
	require.NoError(t, err)
	job, err := u.c.StartJob(ctx, apitype.JobRequest{Kind: apitype.JobDeadLetters, To: "copies", Selector: apitype.Selector{Channel: channel, Emitter: "failing"}})
	require.NoError(t, err)
	wait.For(t, "the job has copied the dead letters", func() error {
		if job, err := u.c.Job(ctx, job.ID); err != nil || job.Delivered != 4 {
			return fmt.Errorf("%+v, %v", job, err)
		}
		return nil
	})
	require.NoError(t, u.c.PauseEmitter(ctx, channel, "failing", "test"))
}

func (u *upgrade) awaitLetters(channel, state string, want int) (letters []apitype.DeadLetter) {
	u.t.Helper()
	wait.For(u.t, fmt.Sprint(want, " letters in the state ", state), func() (err error) {
		letters, err = u.c.DeadLetters(u.t.Context(), client.DeadLetterFilter{Selector: apitype.Selector{Channel: channel, State: state}})
		if err == nil && len(letters) != want {
			err = fmt.Errorf("there are %d", len(letters))
		}
		return err
	})
	return letters
}
