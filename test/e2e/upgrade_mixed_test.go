package e2e

import (
	"cmp"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/destination"
	"penstock/internal/testkit/systems"
)

// The old release knows few features, so the other upgrade test cannot show that two builds agree on the newer ones.
// Here the cluster uses them while its nodes run different builds, and each node leads in turn.
func TestRollingUpgradeKeepsStateHashesEqualWithAllFeaturesInUse(t *testing.T) {
	systems.Only(t)
	u := startOldCluster(t, cmp.Or(os.Getenv("PENSTOCK_MIXED_WITH"), lastRelease))
	eventually(t, time.Minute, "the feature level of the last release", func() error {
		if level := u.nodes[0].metric("penstock_fsm_feature_level"); level < lastReleaseLevel {
			return fmt.Errorf("level %v", level)
		}
		return nil
	})
	for i, p := range u.nodes {
		channel := fmt.Sprint("mixed", i)
		u.restart(p, binary) // loads a checkpoint of the old build
		u.useFeatures(channel)
		for _, leader := range u.nodes {
			u.makeLeader(leader)
			u.load.waitAcks(100, time.Minute)
			u.checkSameHashes()
		}
		// A deletion must remove the same rows on both builds.
		require.NoError(t, u.c.DeleteChannel(t.Context(), channel, client.PutOptions{Discard: true, Reason: "test"}))
		u.checkSameHashes()
	}
	u.checkNothingLost()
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
	_, err = u.c.Discard(ctx, apitype.ActRequest{IDs: []string{dead[0].ID}, Reason: "test"})
	require.NoError(t, err)
	job, err := u.c.StartJob(ctx, apitype.JobRequest{Kind: apitype.JobDeadLetters, To: "copies", Selector: apitype.Selector{Channel: channel, Emitter: "failing"}})
	require.NoError(t, err)
	eventually(t, time.Minute, "the job has copied the dead letters", func() error {
		if job, err := u.c.Job(ctx, job.ID); err != nil || job.Delivered != 4 {
			return fmt.Errorf("%+v, %v", job, err)
		}
		return nil
	})
	require.NoError(t, u.c.PauseEmitter(ctx, channel, "failing", true, "test"))
}

func (u *upgrade) awaitLetters(channel, state string, want int) (letters []apitype.DeadLetter) {
	u.t.Helper()
	eventually(u.t, time.Minute, fmt.Sprint(want, " letters in the state ", state), func() (err error) {
		letters, err = u.c.DeadLetters(u.t.Context(), client.DeadLetterFilter{Selector: apitype.Selector{Channel: channel, State: state}})
		if err == nil && len(letters) != want {
			err = fmt.Errorf("there are %d", len(letters))
		}
		return err
	})
	return letters
}
