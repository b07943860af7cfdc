package job

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit"
	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/dispatch/queue"
	"penstock/node/internal/testbed"
	"penstock/node/storage/logread"
)

const testPageEvents = 3

// moveHarness runs move tasks on the queue "dead", with the real queue service. The other queues are "first" and "second".
// No queue has the name of its channel or of its emitter.
type moveHarness struct {
	*harness
	arrived map[string][]string // the ids of the copies, by queue
	steps   [][]uint64          // the sequence numbers of each committed step

	beforeStep func() error // its error fails the step
	afterStep  func() error // its error is returned although the step is committed
}

func withQueues(t *testing.T, order spec.Order, test func(*testing.T, *moveHarness)) {
	inVirtualTime(t, order, 1, func(t *testing.T, h *harness) {
		m := &moveHarness{
			harness:    h,
			arrived:    map[string][]string{},
			beforeStep: func() error { return nil },
			afterStep:  func() error { return nil },
		}

		h.channel.Emitters = []spec.Emitter{spec.NewQueue("e", "dead")}
		h.Put(h.channel)
		m.putQueue(spec.NewQueue("work", "first"))
		m.putQueue(spec.NewQueue("work", "second"))
		test(t, m)
	})
}

func (m *moveHarness) putQueue(e spec.Emitter) {
	m.Put(spec.Channel{
		Name:      "of-" + e.Queue.Name,
		Semantics: spec.AtLeastOnce,
		Order:     m.channel.Order,
		Emitters:  []spec.Emitter{e},
	})
}

// changeSource changes the emitter of the queue "dead".
func (m *moveHarness) changeSource(change func(*spec.Emitter)) {
	change(&m.channel.Emitters[0])
	m.Put(m.channel)
}

// message returns an event whose order key is the first letter of its id. extensions are pairs of a name and a value.
func message(id string, extensions ...string) event.Event {
	e := testbed.Event(id)
	e.Subject = id[:1]
	for pair := range slices.Chunk(extensions, 2) {
		e.SetOwn(pair[0], pair[1])
	}
	return e
}

func (m *moveHarness) enqueue(events ...event.Event) { m.Commit(m.RequestOf("c", events...)) }

// enqueueMany adds messages with one key, and returns their ids.
func (m *moveHarness) enqueueMany(n int) (ids []string) {
	for i := range n {
		ids = append(ids, fmt.Sprint("m", i+1))
		m.enqueue(message(ids[i]))
	}
	return ids
}

// lease gives a message to a worker for that time.
func (m *moveHarness) lease(seq uint64, d time.Duration) {
	require.Equal(m.t, command.OK, m.Report(m.Emitter("c", "e"), command.Outcome{
		First:    seq,
		Last:     seq,
		Kind:     delivery.Failed,
		Class:    delivery.ClassLease,
		Attempts: 1,
		At:       m.Now().UnixNano(),
		Wait:     command.Wait{RetryAfter: int64(d)},
	}))
}

// startMove starts a task. With the destination "", each message returns to its source.
func (m *moveHarness) startMove(destination string, interval time.Duration) {
	m.start(command.JobStart{Move: true, Destination: destination, Interval: int64(interval)}, "e")
}

// appendStep stands in for the node's ingest.
func (m *moveHarness) appendStep(_ context.Context, carrier command.Command, ch fsm.ChannelInfo, copies []event.Event, _ bool) (event.Position, error) {
	if err := m.beforeStep(); err != nil {
		return event.Position{}, err
	}

	step := carrier.(command.JobMove)
	step.Body = m.RequestOf(ch.Name, copies...).Body
	_, results := m.Commit(step)
	result, err := command.DecodeRequestResult(results[0])
	require.NoError(m.t, err)
	if result.Status != command.OK {
		return event.Position{}, fmt.Errorf("the step is rejected: %s", result.Status)
	}

	m.steps = append(m.steps, step.Seqs)
	name := ch.Spec.Queues()[0].Name
	for _, e := range copies {
		m.arrived[name] = append(m.arrived[name], e.ID)
	}
	return event.Position{}, m.afterStep()
}

// runOwner works on the task as a new owner, which has only the replicated state, until the task or ctx ends.
func (m *moveHarness) runOwner(ctx context.Context) error {
	e := m.Own(m.Emitter("c", "e"), "n1")
	s := m.service(m.Log)
	s.deps.PageEvents = testPageEvents
	s.deps.Queues = queue.New(queue.Deps{Machine: m.Machine, Append: m.appendStep})

	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	cfg := emit.Config{EmitterRef: e.EmitterRef, Emitter: e.Spec, Epoch: e.Epoch, Order: e.Order}
	return s.resume(ctx, m.job().ID, cfg, emit.Deps{})
}

// runOnePage lets an owner stop after the first page that moves something.
func (m *moveHarness) runOnePage() {
	ctx, stop := context.WithCancel(m.t.Context())
	defer stop()

	m.afterStep = func() error {
		stop()
		return nil
	}
	require.NoError(m.t, m.runOwner(ctx))
	m.afterStep = func() error { return nil }
}

// finishMove runs the task to its end, and checks its balance.
func (m *moveHarness) finishMove(moved, failed, skipped int) {
	m.t.Helper()
	require.NoError(m.t, m.runOwner(m.t.Context()))

	j := m.job()
	require.Equal(m.t, command.JobDone, j.State)
	require.Equal(m.t, moved, int(j.Delivered))
	require.Equal(m.t, failed, int(j.Failed))
	require.Equal(m.t, skipped, int(j.Skipped))
}

func TestAMoveTaskMovesEachMessageOnceAndInOrderHoweverItsPagesEnd(t *testing.T) {
	for messages := 1; messages <= 2*testPageEvents+1; messages++ {
		for _, later := range []bool{false, true} {
			withQueues(t, spec.OrderKey, func(t *testing.T, m *moveHarness) {
				ids := m.enqueueMany(messages)
				m.startMove("first", 0)
				if later {
					m.enqueue(message("later"))
				}

				m.finishMove(messages, 0, 0)
				require.Equal(t, map[string][]string{"first": ids}, m.arrived)
				require.Len(t, m.steps, (messages+testPageEvents-1)/testPageEvents)
				require.EqualValues(t, messages, m.Emitter("of-first", "work").Pending)
				require.Equal(t, later, m.Emitter("c", "e").Pending == 1)
			})
		}
	}
}

func TestAMoveTaskGoesOnBehindAWholePageOfMessagesThatStay(t *testing.T) {
	withQueues(t, spec.OrderNone, func(t *testing.T, m *moveHarness) {
		ids := m.enqueueMany(testPageEvents + 2)
		for seq := range uint64(testPageEvents) {
			m.lease(seq+1, time.Hour)
		}

		m.startMove("first", 0)
		m.finishMove(2, 0, testPageEvents)
		require.Equal(t, ids[testPageEvents:], m.arrived["first"])
	})
}

func TestAMoveTaskEndsIfItsLastMessagesWereAcknowledged(t *testing.T) {
	for _, later := range []bool{false, true} {
		withQueues(t, spec.OrderNone, func(t *testing.T, m *moveHarness) {
			ids := m.enqueueMany(4)
			require.Equal(t, command.OK, m.Report(m.Emitter("c", "e"), command.Outcome{First: 2, Last: 4, Kind: delivery.Delivered}))
			m.startMove("first", 0)
			if later {
				m.enqueue(message("later"))
			}

			m.finishMove(1, 0, 0)
			require.Equal(t, ids[:1], m.arrived["first"])
		})
	}
}

func TestAMoveTaskEndsAPageAtItsSizeInBytes(t *testing.T) {
	withQueues(t, spec.OrderNone, func(t *testing.T, m *moveHarness) {
		for _, id := range []string{"a", "b", "c"} {
			large := message(id)
			large.DataKind = event.DataText
			large.Data = slices.Repeat([]byte("x"), pageBytes/2)
			m.enqueue(large)
		}

		m.startMove("first", 0)
		m.finishMove(3, 0, 0)
		require.Equal(t, [][]uint64{{1, 2}, {3}}, m.steps)
	})
}

func TestAMoveTaskKeepsItsRateWithSmallerPages(t *testing.T) {
	for interval, page := range map[time.Duration]int{time.Second: 1, pageTime / 2: 2, time.Millisecond: testPageEvents} {
		withQueues(t, spec.OrderNone, func(t *testing.T, m *moveHarness) {
			m.enqueueMany(6)
			m.startMove("first", interval)

			began := time.Now()
			m.finishMove(6, 0, 0)
			require.Len(t, m.steps, 6/page)
			require.InDelta(t, time.Duration(6-page)*interval, time.Since(began), float64(time.Microsecond), "only the first page goes at once")
		})
	}
}

func TestAResumedMoveTaskLetsNoMessageOvertakeOneThatStays(t *testing.T) {
	withQueues(t, spec.OrderKey, func(t *testing.T, m *moveHarness) {
		m.enqueue(message("a1"), message("a2"), message("b1"), message("a3"), message("b2"))
		m.lease(1, time.Hour)
		m.startMove("first", 0)

		// The next owner begins behind the leased message, so it knows the blocked key only from the state.
		m.runOnePage()
		require.EqualValues(t, testPageEvents+1, m.job().Next)
		require.EqualValues(t, 2, m.job().Skipped)

		m.finishMove(2, 0, 3)
		require.Equal(t, []string{"b1", "b2"}, m.arrived["first"])
	})
}

func TestAMoveTaskThatFailsAtAnyStepResumesWithoutLossOrDuplicate(t *testing.T) {
	errLost := errors.New("no response")

	// Each of the two pages has one step for each source.
	for failing := 1; failing <= 4; failing++ {
		for _, committed := range []bool{false, true} {
			withQueues(t, spec.OrderKey, func(t *testing.T, m *moveHarness) {
				for _, n := range []string{"1", "2", "3"} {
					m.enqueue(message("a"+n, event.ExtensionFrom, "first"), message("b"+n, event.ExtensionFrom, "second"))
				}
				m.startMove("", 0)

				steps := 0
				fail := func() error {
					if steps++; steps == failing {
						return errLost
					}
					return nil
				}
				if committed {
					m.afterStep = fail
				} else {
					m.beforeStep = fail
				}
				require.ErrorIs(t, m.runOwner(t.Context()), errLost)

				m.finishMove(6, 0, 0)
				require.Equal(t, map[string][]string{"first": {"a1", "a2", "a3"}, "second": {"b1", "b2", "b3"}}, m.arrived)
			})
		}
	}
}

func TestAMoveTaskDoesNotSkipAMessageThatItCannotRead(t *testing.T) {
	withQueues(t, spec.OrderNone, func(t *testing.T, m *moveHarness) {
		ids := m.enqueueMany(2)
		m.startMove("first", 0)

		errDisk := errors.New("the disk fails")
		log := m.Log.(*testbed.MemLog)
		log.BeforeRead = func(uint64) error { return errDisk }
		require.ErrorIs(t, m.runOwner(t.Context()), errDisk)

		log.BeforeRead = nil
		m.finishMove(2, 0, 0)
		require.Equal(t, ids, m.arrived["first"])
	})
}

func TestAMoveTaskNeverMovesAPlaceholder(t *testing.T) {
	withQueues(t, spec.OrderNone, func(t *testing.T, m *moveHarness) {
		m.enqueue(message("a"))
		m.EraseInLog(m.Applied())
		m.enqueue(message("b"))
		m.startMove("first", 0)

		require.ErrorAs(t, m.runOwner(t.Context()), new(*logread.ErasedError))
		require.Empty(t, m.arrived["first"])
	})
}

func TestAMoveTaskPassesAMessageThatIsAcknowledgedAndErasedWhileItIsRead(t *testing.T) {
	withQueues(t, spec.OrderNone, func(t *testing.T, m *moveHarness) {
		m.enqueue(message("a"))
		m.EraseInLog(m.Applied())
		m.enqueue(message("b"))
		m.startMove("first", 0)

		acknowledge := sync.OnceFunc(func() {
			require.Equal(t, command.OK, m.Report(m.Emitter("c", "e"), command.Outcome{First: 1, Last: 1, Kind: delivery.Delivered}))
		})
		m.Log.(*testbed.MemLog).BeforeRead = func(uint64) error {
			acknowledge()
			return nil
		}

		require.NoError(t, m.runOwner(t.Context()))
		require.Equal(t, []string{"b"}, m.arrived["first"])
	})
}

func TestAPausedMoveTaskStopsAndResumesHalfway(t *testing.T) {
	withQueues(t, spec.OrderKey, func(t *testing.T, m *moveHarness) {
		ids := m.enqueueMany(2 * testPageEvents)
		m.startMove("first", 0)

		m.afterStep = func() error {
			m.control(command.JobPaused)
			return nil
		}
		require.NoError(t, m.runOwner(t.Context()))
		require.Equal(t, ids[:testPageEvents], m.arrived["first"])

		m.afterStep = func() error { return nil }
		m.control(command.JobRunning)
		m.finishMove(len(ids), 0, 0)
		require.Equal(t, ids, m.arrived["first"])
	})
}

func TestAMoveTaskKeepsAMessageWithoutAUsableSourceAndThoseBehindIt(t *testing.T) {
	for source, reason := range map[string]string{
		"":       "needs a destination",
		"gone":   "the queue gone is draining or removed",
		"second": "the queue second is draining or removed",
		"dead":   "the queue dead is draining or removed",
	} {
		withQueues(t, spec.OrderKey, func(t *testing.T, m *moveHarness) {
			m.Send("of-second", "keeps the draining queue alive")
			draining := spec.NewQueue("work", "second")
			draining.Draining = true
			m.putQueue(draining)

			m.enqueue(
				message("a1", event.ExtensionFrom, source),
				message("a2", event.ExtensionFrom, "first"),
				message("b1", event.ExtensionFrom, "first"),
			)
			m.startMove("", 0)

			m.finishMove(1, 1, 1)
			require.Equal(t, map[string][]string{"first": {"b1"}}, m.arrived)
			require.Contains(t, m.job().Failures[0].Reason, reason)
		})
	}
}

func TestAMoveTaskKeepsAMessageWhoseSourceIsOutsideItsScope(t *testing.T) {
	withQueues(t, spec.OrderNone, func(t *testing.T, m *moveHarness) {
		m.enqueue(message("a", event.ExtensionFrom, "second"), message("b", event.ExtensionFrom, "first"))
		m.start(command.JobStart{Move: true, Scope: []uint64{m.Emitter("of-first", "work").ChannelIndex}}, "e")

		m.finishMove(1, 1, 0)
		require.Equal(t, map[string][]string{"first": {"b"}}, m.arrived)
		require.Contains(t, m.job().Failures[0].Reason, "not authorized for the channel of-second")
	})
}

func TestAMoveTaskPrefersItsDestinationToTheSourceOfAMessage(t *testing.T) {
	withQueues(t, spec.OrderNone, func(t *testing.T, m *moveHarness) {
		m.enqueue(message("a", event.ExtensionFrom, "first"))
		m.startMove("second", 0)

		m.finishMove(1, 0, 0)
		require.Equal(t, map[string][]string{"second": {"a"}}, m.arrived)
	})
}

func TestAMoveTaskTakesOnlyTheMessagesThatAreAddressedToItsEmitter(t *testing.T) {
	withQueues(t, spec.OrderKey, func(t *testing.T, m *moveHarness) {
		// No worker of this queue would get the first message, so it does not block its key.
		m.enqueue(message("a1", event.ExtensionQueue, "other"), message("a2", event.ExtensionQueue, "e"), message("a3"), message("a4"))
		m.startMove("first", 0)

		m.runOnePage()
		require.EqualValues(t, 1, m.job().Skipped)

		m.finishMove(3, 0, 1)
		require.Equal(t, []string{"a2", "a3", "a4"}, m.arrived["first"])
	})
}

func TestAMoveTaskWaitsForTheFilterOfItsQueueAndLeavesPoisonBehind(t *testing.T) {
	withQueues(t, spec.OrderNone, func(t *testing.T, m *moveHarness) {
		m.changeSource(func(e *spec.Emitter) { e.Filter = "data.wanted" })
		decide := func(first, last uint64, selected, failed []uint64) {
			e := m.Emitter("c", "e")
			m.Commit(command.Verdicts{
				Node: "n1",
				Items: []command.VerdictRange{{
					EmitterRef: e.EmitterRef,
					Epoch:      e.Epoch,
					First:      first,
					Last:       last,
					Selected:   selected,
					Failed:     failed,
				}},
			})
		}

		m.enqueueMany(4)
		decide(1, 1, []uint64{1}, nil)
		m.startMove("first", 0)
		require.NoError(t, m.runOwner(t.Context()))
		require.Equal(t, command.JobRunning, m.job().State)
		require.Equal(t, []string{"m1"}, m.arrived["first"])

		decide(2, 4, []uint64{3, 4}, []uint64{3})
		m.finishMove(2, 0, 2)
		require.Equal(t, []string{"m1", "m4"}, m.arrived["first"])
	})
}

func TestAMoveTaskLetsNoMessageOvertakeOneWhoseFilterHasFailed(t *testing.T) {
	withQueues(t, spec.OrderKey, func(t *testing.T, m *moveHarness) {
		m.Commit(command.Feature{Level: fsm.FeatureLevel})
		m.changeSource(func(e *spec.Emitter) { e.Filter = "data.wanted" })
		m.enqueue(message("a1"), message("a2"), message("b1"))

		e := m.Emitter("c", "e")
		m.Commit(command.Verdicts{Node: "n1", Items: []command.VerdictRange{
			{EmitterRef: e.EmitterRef, Epoch: e.Epoch, First: 1, Last: 3, Selected: []uint64{1, 2, 3}, Failed: []uint64{1}},
		}})

		m.startMove("first", 0)
		m.finishMove(1, 0, 2)
		require.Equal(t, []string{"b1"}, m.arrived["first"])
	})
}

func TestAMoveTaskLeavesTheMessagesThatWereNotDueAtItsStart(t *testing.T) {
	withQueues(t, spec.OrderNone, func(t *testing.T, m *moveHarness) {
		m.changeSource(func(e *spec.Emitter) { e.Delay = spec.Duration(time.Minute) })
		m.enqueue(message("due"))
		m.Advance(2 * time.Minute)
		m.enqueue(message("delayed"), message("received"))
		m.lease(3, time.Second) // an operator has ended its delay
		m.Advance(2 * time.Second)
		m.startMove("first", 0)

		// The start decides, so a task that resumes later comes to the same result.
		m.Advance(time.Hour)
		m.finishMove(2, 0, 1)
		require.Equal(t, []string{"due", "received"}, m.arrived["first"])
	})
}

// The verdicts wait until the queue has made poison of the failed events, which the task keeps from it.
func TestAMoveTaskDoesNotWaitForVerdictsThatCannotCome(t *testing.T) {
	withQueues(t, spec.OrderNone, func(t *testing.T, m *moveHarness) {
		m.changeSource(func(e *spec.Emitter) { e.Filter = "data.n > 0" })
		m.enqueue(message("early"))
		m.StallVerdicts(m.Own(m.Emitter("c", "e"), "n1"))
		m.enqueue(message("late"), message("later"))
		m.startMove("first", 0)

		m.finishMove(1, 2, spec.MaxBatchEvents+1)

		require.Equal(t, []string{"early"}, m.arrived["first"])
		require.Contains(t, m.job().Failures[0].Reason, "then start another move")
	})
}
