package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// disturbsAJob reports whether an unfinished job needs an emitter that the spec leaves out.
func (r *harness) disturbsAJob(want spec.Channel) bool {
	return len(r.m.Removal(&want).UnfinishedJobs) > 0
}

func TestARemovalNamesAJobThatReadsFromTheEmitterOrSendsToIt(t *testing.T) {
	for _, state := range []command.JobState{command.JobRunning, command.JobPaused} {
		r := newHarness(t)
		from, to, idle := singlesEmitter("from"), singlesEmitter("to"), singlesEmitter("idle")
		r.putChannel(channelOf("c", from, to, idle))
		r.send("c", "a")
		for _, e := range r.m.Emitters() {
			r.report(r.assignOwner(e), command.Outcome{First: 1, Last: 1, Kind: delivery.Delivered})
		}

		start := command.JobStart{ID: r.applyIntent(1), EmitterRef: r.emitter("c", 0).EmitterRef, Target: r.emitter("c", 1).EmitterIndex, FromLog: true}
		r.apply(start, command.JobControl{ID: start.ID, State: state})

		require.True(t, r.disturbsAJob(channelOf("c")))
		require.True(t, r.disturbsAJob(channelOf("c", to, idle)))
		require.True(t, r.disturbsAJob(channelOf("c", from, idle)))
		require.False(t, r.disturbsAJob(channelOf("c", from, to)))

		// An older log may have such a removal without Discard, so it succeeds, and reports the job.
		result, err := command.DecodeChannelResult(r.apply(command.ChannelDelete{Name: "c"})[0])
		require.NoError(t, err)
		require.Equal(t, command.OK, result.Status)
		require.Equal(t, command.Losses{Jobs: 1}, result.Losses)
	}
}

func TestARemovalNamesAMoveThatMaySendToTheQueue(t *testing.T) {
	// A move without a destination returns the events to the queues that redrive to its own.
	for destination, needed := range map[string]string{"spare": "reserve", "": "orders"} {
		r := newHarness(t)
		work := spec.NewQueue("e", "work")
		work.Queue.Redrive = "failed"
		work.Retry.MaxAttempts = 3
		r.putChannel(channelOf("failures", spec.NewQueue("e", "failed")))
		r.putChannel(channelOf("orders", work))
		r.putChannel(channelOf("reserve", spec.NewQueue("e", "spare")))
		r.send("failures", "a")

		from := r.emitter("failures", 0)
		start := command.JobStart{ID: r.applyIntent(1), EmitterRef: from.EmitterRef, Target: from.EmitterIndex, Move: true, Destination: destination}
		require.Equal(t, command.OK, r.applyStatus(start))

		for _, name := range []string{"orders", "reserve"} {
			require.Equal(t, name == needed, r.disturbsAJob(channelOf(name)), "channel %s, during a move to %q", name, destination)
		}
	}
}
