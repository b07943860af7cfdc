package fsm

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// A move task transfers events between queues in steps. Each step atomically adds copies to the destination and removes
// the originals, so no retry or rejection can lose or duplicate an event.
func TestAMoveStepAddsItsCopiesAndResolvesItsOriginalsOnceOrDoesNeither(t *testing.T) {
	r, from := withFivePendingEvents(t, spec.NewQueue("e", "Q"))
	r.putChannel(channelOf("d", spec.NewQueue("e", "R")))
	to := r.emitter("d", 0)

	// A worker holds event 3 when the task starts, and event 6 arrives afterwards.
	lease := command.Outcome{
		First:    3,
		Last:     3,
		Kind:     delivery.Failed,
		Class:    delivery.ClassLease,
		Attempts: 1,
		At:       r.stamp,
		Wait:     command.Wait{RetryAfter: 3600 * second},
	}
	require.Equal(t, command.OK, r.report(from, lease))

	start := command.JobStart{ID: [16]byte{1}, EmitterRef: from.EmitterRef, Target: from.EmitterIndex, Move: true, Destination: "R"}
	r.apply(command.AuditIntent{ID: start.ID, Actor: "ops", Action: "emitter.move"})
	require.Equal(t, command.OK, r.applyStatus(start))
	require.Equal(t, command.StaleEpoch, r.report(from, lease), "the start of the task begins a new epoch")
	r.send("c", "6")

	// step tries to move some events. Whatever the result, the two queues must hold six events together.
	copies := 0
	step := func(version uint64, seqs ...uint64) command.Status {
		var ids []string
		for range seqs { // always new ones, so that deduplication hides nothing
			copies++
			ids = append(ids, strconv.Itoa(copies))
		}
		body := requestOf(t, to.ChannelIndex, version, nil, ids...).Body
		result, err := command.DecodeRequestResult(r.apply(command.JobMove{ID: start.ID, EmitterRef: from.EmitterRef, Seqs: seqs, Body: body})[0])
		require.NoError(t, err)
		require.Equal(t, dumpOf(t, r.m), dumpOf(t, r.reopen()), "the state survives a restart")
		require.EqualValues(t, 6, r.emitter("c", 0).Pending+r.emitter("d", 0).Pending)
		return result.Status
	}

	require.Equal(t, command.StaleSpec, step(to.ChannelVersion+1, 1, 2))
	require.Equal(t, command.OK, step(to.ChannelVersion, 1, 2))
	require.Equal(t, command.AlreadyClosed, step(to.ChannelVersion, 1, 2), "a retry")
	require.Equal(t, command.AlreadyClosed, step(to.ChannelVersion, 3, 4), "one is leased")
	require.Equal(t, command.AlreadyClosed, step(to.ChannelVersion, 6), "it came after the start")
	require.Equal(t, command.OK, step(to.ChannelVersion, 4))
	require.True(t, r.m.HeldForMove(from.EmitterRef, 5))

	require.Equal(t, command.OK, r.applyStatus(command.JobControl{ID: start.ID, State: command.JobCancelled}))
	require.Equal(t, command.AlreadyClosed, step(to.ChannelVersion, 5), "it comes after the end")
	require.False(t, r.m.HeldForMove(from.EmitterRef, 5))
	ledger, _ := r.m.LedgerOf("c")
	require.EqualValues(t, 3, ledger.Rows[0].Moved)
}

// startMove starts a task that returns the events of a queue to their sources, or moves them to a destination.
func (r *harness) startMove(from EmitterInfo, destination string) (command.JobStart, command.Status) {
	start := command.JobStart{
		ID:          [16]byte{1, byte(r.index)},
		EmitterRef:  from.EmitterRef,
		Target:      from.EmitterIndex,
		Move:        true,
		Destination: destination,
	}
	r.apply(command.AuditIntent{ID: start.ID, Actor: "ops", Action: "emitter.move"})
	return start, r.applyStatus(start)
}

// moveStep moves events to the channel "d".
func (r *harness) moveStep(task command.JobStart, seqs ...uint64) command.Status {
	to, _ := r.m.Channel("d")
	body := requestOf(r.t, to.Index, to.Version, nil, make([]string, max(len(seqs), 1))...).Body

	result, err := command.DecodeRequestResult(r.apply(command.JobMove{ID: task.ID, EmitterRef: task.EmitterRef, Seqs: seqs, Body: body})[0])
	require.NoError(r.t, err)
	return result.Status
}

// A task that moves a queue's events hides (holds) them from workers. It leaves out events that a worker has at its
// start, and those that have used up their attempts and are bound for the dead-letter (redrive) queue. Excused attempts
// do not count.
func TestAMoveTaskHoldsNoEventThatIsLeasedOrThatARedriveIsTakingAway(t *testing.T) {
	for name, c := range map[string]struct {
		redrive           string
		attempts, excused uint32
		leaseLeft         int64 // at the start of the task
		held              bool
	}{
		"the lease has just ended":        {redrive: "R", attempts: 2, leaseLeft: -1, held: true},
		"the lease ends at the start":     {redrive: "R", attempts: 2, leaseLeft: 0, held: false},
		"the attempts are spent":          {redrive: "R", attempts: 3, leaseLeft: -1, held: false},
		"one of them is excused":          {redrive: "R", attempts: 3, excused: 1, leaseLeft: -1, held: true},
		"they are spent without a target": {attempts: 3, leaseLeft: -1, held: true},
	} {
		t.Run(name, func(t *testing.T) {
			queue := spec.NewQueue("e", "Q")
			queue.Queue.Redrive = c.redrive
			queue.Retry.MaxAttempts = 3
			r, from := withFivePendingEvents(t, queue)

			require.Equal(t, command.OK, r.report(from, command.Outcome{
				First:    1,
				Last:     1,
				Kind:     delivery.Failed,
				Class:    delivery.ClassLease,
				Attempts: c.attempts,
				At:       r.stamp,
				Wait:     command.Wait{RetryAfter: second, Excused: c.excused},
			}))
			r.stamp += second - c.leaseLeft
			_, status := r.startMove(from, "")
			require.Equal(t, command.OK, status)

			// The result never changes while the task runs.
			r.stamp += 3600 * second
			r.apply(command.Tick{})
			require.Equal(t, c.held, r.m.HeldForMove(from.EmitterRef, 1))
		})
	}
}

// A task moves events from one queue to another in steps. A step must belong to a running task of that queue, and list
// its events in ascending order from the task's cursor, which is at 2 here.
func TestAMoveStepIsRejectedUnlessItsTaskRunsAndItsEventsAscendFromTheCursor(t *testing.T) {
	r, from := withFivePendingEvents(t, spec.NewQueue("e", "Q"))
	r.putChannel(channelOf("d", spec.NewQueue("e", "R")))
	task, _ := r.startMove(from, "R")
	from = r.emitter("c", 0)
	require.Equal(t, command.OK, r.applyStatus(command.JobProgress{ID: task.ID, Epoch: from.Epoch, Node: "n1", From: 1, Next: 2}))

	// These steps are empty, behind the cursor, repeated and descending.
	for _, seqs := range [][]uint64{{}, {1}, {3, 3}, {4, 3}} {
		require.NotEqual(t, command.OK, r.moveStep(task, seqs...), seqs)
	}

	unknown := task
	ofOtherQueue := task
	unknown.ID[0]++
	ofOtherQueue.EmitterRef = r.emitter("d", 0).EmitterRef
	require.Equal(t, command.AlreadyClosed, r.moveStep(unknown, 2))
	require.Equal(t, command.AlreadyClosed, r.moveStep(ofOtherQueue, 2))

	// A paused task moves nothing, but still keeps its events from the workers.
	r.apply(command.JobControl{ID: task.ID, State: command.JobPaused})
	require.Equal(t, command.AlreadyClosed, r.moveStep(task, 2))
	require.True(t, r.m.HeldForMove(from.EmitterRef, 2))
	require.Zero(t, r.emitter("d", 0).Pending)

	r.stamp += second
	r.apply(command.JobControl{ID: task.ID, State: command.JobRunning})
	r.stamp += second
	require.Equal(t, command.OK, r.moveStep(task, 2, 3, 5))
	j, _ := r.m.Job(task.ID)
	require.EqualValues(t, 3, j.Delivered)
	require.Equal(t, r.stamp, j.Progressed)

	// The end begins a new epoch too, so that the queue offers the rest again.
	r.apply(command.JobControl{ID: task.ID, State: command.JobCancelled})
	require.Greater(t, r.emitter("c", 0).Epoch, from.Epoch)
}

func TestAMoveStepIsRejectedIfItsDestinationHasPassedToAnotherChannel(t *testing.T) {
	r, from := withFivePendingEvents(t, spec.NewQueue("e", "Q"))
	r.putChannel(channelOf("former", spec.NewQueue("e", "R")))

	task := command.JobStart{
		ID:          [16]byte{1},
		EmitterRef:  from.EmitterRef,
		Target:      from.EmitterIndex,
		Move:        true,
		Destination: "R",
		Scope:       []uint64{r.emitter("former", 0).ChannelIndex},
	}
	r.apply(command.AuditIntent{ID: task.ID, Actor: "ops", Action: "emitter.move"})
	require.Equal(t, command.OK, r.applyStatus(task))
	require.Equal(t, dumpOf(t, r.m), dumpOf(t, r.reopen()), "the scope survives a restart")

	r.putChannel(channelOf("former"))
	r.putChannel(channelOf("d", spec.NewQueue("e", "R")))

	require.Equal(t, command.AlreadyClosed, r.moveStep(task, 1))
	require.Zero(t, r.emitter("d", 0).Pending)
}

func TestAScopeNeedsNoOperatorForADeletedChannelButAPlainOneForAnUnknownChannel(t *testing.T) {
	r, from := withFivePendingEvents(t, spec.NewQueue("e", "Q"))
	channelsOf := func(scope ...uint64) []string { return r.m.ScopeChannels(command.JobStart{Move: true, Scope: scope}) }

	// The latest entry created no channel, which looks the same as one whose channel has been deleted.
	require.Equal(t, []string{"c"}, channelsOf(from.ChannelIndex, r.index))
	require.Equal(t, []string{"c", ""}, channelsOf(from.ChannelIndex, r.index+1))
	require.Equal(t, []string{""}, channelsOf())
}

// Once events have moved to another queue, the log keeps neither their original entry nor the copy that compaction had
// made of it (a carry).
func TestAMoveTaskReleasesTheLogOfTheEventsThatItHasMoved(t *testing.T) {
	r, from := withFivePendingEvents(t, spec.NewQueue("e", "Q"))
	r.putChannel(channelOf("d", spec.NewQueue("e", "R")))
	require.Equal(t, command.OK, r.carry(r.carryCommand("c", 1, 5, notCarried, positions(r.m.Floor(), 0, 5))))
	task, _ := r.startMove(from, "R")

	require.Equal(t, command.OK, r.moveStep(task, 1, 2, 3, 4, 5))
	require.Zero(t, r.m.CarriedTotal())
	require.Equal(t, r.index, r.m.Floor(), "only the copies are needed")
}

// Events cannot be moved to their own queue, from a standard queue to a FIFO one, to a queue that is being removed
// (draining), or to one that does not exist.
func TestAMoveTaskNeedsAnotherQueueOfTheSameKindThatTakesEvents(t *testing.T) {
	r, from := withFivePendingEvents(t, spec.NewQueue("e", "Q"))
	fifo := channelOf("fifo", spec.NewQueue("e", "R.fifo"))
	fifo.Order = spec.OrderKey
	require.Equal(t, command.OK, r.putChannel(fifo).Status)

	draining := spec.NewQueue("e", "S")
	r.putChannel(channelOf("draining", draining))
	r.send("draining", "")
	draining.Draining = true
	require.Equal(t, command.OK, r.putChannel(channelOf("draining", draining)).Status)

	for _, destination := range []string{"Q", "R.fifo", "S", "missing"} {
		_, status := r.startMove(from, destination)
		require.Equal(t, command.Malformed, status, destination)
	}

	r.putChannel(channelOf("files", singlesEmitter("e")))
	_, status := r.startMove(r.emitter("files", 0), "Q")
	require.Equal(t, command.Malformed, status, "the source is no queue")
}
