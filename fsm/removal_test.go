package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

func (r *harness) statusOf(c command.Command) command.Status {
	result, err := command.DecodeChannelResult(r.apply(c)[0])
	require.NoError(r.t, err)
	return result.Status
}

func putOf(c spec.Channel) command.ChannelPut {
	return command.ChannelPut{Spec: c.Canonical()}
}

func TestRemovalIsRefusedWhileAJobReadsFromTheEmitterOrSendsToIt(t *testing.T) {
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

		require.Equal(t, command.HasDeliveries, r.statusOf(command.ChannelDelete{Name: "c"}))
		require.Equal(t, command.HasDeliveries, r.statusOf(putOf(channelOf("c", to, idle))))
		require.Equal(t, command.HasDeliveries, r.statusOf(putOf(channelOf("c", from, idle))))
		require.Equal(t, command.OK, r.statusOf(putOf(channelOf("c", from, to))))
		require.Equal(t, state, r.m.Jobs()[0].State)

		r.apply(command.JobControl{ID: start.ID, State: command.JobCancelled})
		require.Equal(t, command.OK, r.statusOf(command.ChannelDelete{Name: "c"}))
	}
}

func TestRemovalIsRefusedWhileAMoveMaySendToTheQueue(t *testing.T) {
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
			refused := r.statusOf(command.ChannelDelete{Name: name}) == command.HasDeliveries
			require.Equal(t, name == needed, refused, "channel %s, during a move to %q", name, destination)
		}
	}
}
