package fsm

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
	"penstock/internal/delivery"
)

func part(first, next uint64) command.SeqRange { return command.SeqRange{First: first, Next: next} }

func stepsOf(e EmitterInfo, job [16]byte, finished ...command.SeqRange) command.JobSteps {
	return command.JobSteps{ID: job, Epoch: e.Epoch, Node: e.Owner, Finished: finished}
}

func TestJobStepsCountOnceInAnyOrderAndSurviveARestart(t *testing.T) {
	r, e, start := withReplayJob(t)
	r.apply(command.Feature{Level: secondLevel})
	r.reopen()

	middle := stepsOf(e, start.ID, part(2, 3))
	middle.Delivered = 1
	middle.Resolved = []uint64{2}
	r.apply(middle, middle)

	j := r.newestJob()
	require.EqualValues(t, 1, j.Delivered)
	require.Equal(t, []command.SeqRange{part(1, 2), part(3, 4)}, j.Unfinished())
	require.Equal(t, r.m.Jobs(), r.reopen().Jobs())
	require.Len(t, allLetters(r.m), 2)

	require.Equal(t, command.Malformed, r.applyStatus(stepsOf(e, start.ID, part(1, 3))), "a part of it has finished")
	require.Equal(t, command.Malformed, r.applyStatus(r.progressUpTo(4)), "a late report of the first level would count that part again")

	rest := stepsOf(e, start.ID, part(1, 2), part(3, 4))
	rest.Failed = 2
	require.Equal(t, command.OK, r.applyStatus(rest))
	require.Equal(t, command.JobDone, r.newestJob().State)
	require.False(t, r.newestJob().Stopping)
}

func TestSubtractingRangesLeavesExactlyTheOtherNumbers(t *testing.T) {
	const most = 30
	chance := rand.New(rand.NewPCG(1, 2))
	draw := func() (ranges []command.SeqRange) {
		for next := uint64(0); next < most; {
			first := next + chance.Uint64N(4)
			next = first + 1 + chance.Uint64N(6)
			ranges = append(ranges, part(first, next))
		}
		return ranges
	}
	members := func(ranges []command.SeqRange) map[uint64]bool {
		set := map[uint64]bool{}
		for _, r := range ranges {
			require.Less(t, r.First, r.Next)
			for seq := r.First; seq < r.Next; seq++ {
				set[seq] = true
			}
		}
		return set
	}

	for range 1000 {
		from, remove := draw(), draw()
		want := members(from)
		for seq := range members(remove) {
			delete(want, seq)
		}
		require.Equal(t, want, members(subtractRanges(from, remove)), "%v without %v", from, remove)
	}
}

func TestAStoppingJobEndsWithoutItsOwnersReport(t *testing.T) {
	for name, c := range map[string]struct {
		act    func(*harness)
		result string
	}{
		"its channel is deleted": {func(r *harness) { r.apply(command.ChannelDelete{Name: "c", Discard: true}) }, AuditCancelled},
		"no owner responds": {func(r *harness) {
			r.stamp += 2 * intentTimeout
			r.apply(command.Tick{})
		}, AuditUnknown},
	} {
		r, _, start := withReplayJob(t)
		r.apply(command.Feature{Level: secondLevel}, command.JobControl{ID: start.ID, State: command.JobCancelled})
		require.True(t, r.reopen().Jobs()[0].Stopping, name)

		c.act(r)
		require.False(t, r.newestJob().Stopping, name)
		require.Equal(t, c.result, r.m.Audit(AuditQuery{Action: "job.end"})[0].Result, name)
	}
}

// withDeadBatch returns a state at the second level with one batch of three dead letters, which a 400 has rejected.
func withDeadBatch(t *testing.T) (*harness, EmitterInfo) {
	r := newHarness(t)
	r.apply(command.Feature{Level: secondLevel})
	r.putChannel(channelOf("c", singlesEmitter("e")))
	sent := r.send("c", "a", "b", "c")
	e := r.assignOwner(r.emitter("c", 0))

	r.report(e, command.Outcome{
		First:       1,
		Last:        3,
		Kind:        delivery.Dead,
		Class:       delivery.ClassPermanent,
		Status:      400,
		Fingerprint: 7,
		Positions:   positions(sent.Index, 0, 3),
		Batch:       [16]byte{9},
	})
	return r, e
}

func TestAFailedReplayBecomesTheCauseOfOnlyItsOwnLetters(t *testing.T) {
	r, e := withDeadBatch(t)
	before := allLetters(r.reopen())
	failed := command.Outcome{First: 2, Last: 2, Kind: delivery.ReplayFailed, Attempts: 1, Class: delivery.ClassTransient, Status: 503, Reason: "busy", Fingerprint: 8}

	r.report(e, failed)
	require.Equal(t, before, allLetters(r.m), "without a claim, it is a repeated proposal")

	r.apply(command.ReplayClaim{EmitterRef: e.EmitterRef, Epoch: e.Epoch, Node: e.Owner, ID: r.applyIntent(1), Seqs: []uint64{2}})
	r.report(e, failed)

	after := allLetters(r.reopen())
	require.Equal(t, before[0], after[0])
	require.Equal(t, before[2], after[2])

	want := before[1]
	want.Class, want.Status, want.Reason, want.Fingerprint = failed.Class, failed.Status, failed.Reason, failed.Fingerprint
	want.Redeliveries = 1
	require.Equal(t, want, after[1])
	require.True(t, after[1].Rejected, "the 400 still stops scheduled replays")
	require.Len(t, r.m.BatchLetters(e.EmitterRef, 2), 3)
}

func TestTheBoundForAJobCountsTheWholeBatchOfASelectedLetter(t *testing.T) {
	r, e := withDeadBatch(t)
	r.apply(claimOf(e, r.applyIntent(1), 2))
	r.report(e, command.Outcome{First: 2, Last: 2, Kind: delivery.ReplayFailed, Fingerprint: 8})

	for fingerprint, want := range map[delivery.Fingerprint]uint64{7: 3, 8: 3, 9: 0} {
		j, _ := r.m.PlanJob(command.JobStart{EmitterRef: e.EmitterRef, Target: e.EmitterIndex, Group: command.Group{Fingerprint: fingerprint}})
		require.Equal(t, want, r.m.MostSentBy(&j), fingerprint)
	}
}
