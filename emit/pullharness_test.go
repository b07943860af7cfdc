package emit

import (
	"context"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// queueHarness is a harness around a queue, and plays its workers too. Its steps return once the Run is idle.
type queueHarness struct {
	*harness
	cfg     Config // of the next Run
	metrics *Metrics
	stop    func() error

	// harness.mu guards the rest.
	readTakes, commitTakes, loadTakes time.Duration
	loadErr, redriveErr               error
	timetable                         *Timetable
	stateFull                         bool
	read                              uint64 // the last event that the Run has read ahead
	loads                             int
	redriven                          []string // the ids of the events, also of failed calls
}

// queueTest runs test in a bubble. The queue has no order and no limit on attempts, and does not run yet.
func queueTest(t *testing.T, test func(t *testing.T, q *queueHarness)) {
	synctest.Test(t, func(t *testing.T) {
		q := &queueHarness{harness: newHarness(t), cfg: config(), metrics: NewMetrics(nil)}
		q.cfg.Emitter.Kind = spec.KindQueue
		q.cfg.Emitter.Queue = &spec.Queue{Name: "Q"}
		q.cfg.Emitter.Retry.TTL = 0
		q.cfg.Resolved = func(first, last uint64) bool { return q.pendingIn(first, last) == 0 }
		defer q.stopRun()
		test(t, q)
	})
}

// queueCase is queueTest as a subtest.
func queueCase(t *testing.T, name string, test func(t *testing.T, q *queueHarness)) {
	t.Run(name, func(t *testing.T) { queueTest(t, test) })
}

// startNewRun ends the current Run, if there is one, and starts the next, as after a change of the owner or the spec.
func (q *queueHarness) startNewRun() {
	q.stopRun()

	q.control = NewControl()
	cfg := q.cfg
	q.locked(func() { q.timetable = NewTimetable(&cfg.Emitter, cfg.Order, ExpressionDeps{}) })
	deps := Deps{
		Source:      q,
		Proposer:    q,
		DeadLetters: q,
		Lease:       q,
		Queue:       q,
		Target:      q.target(cfg),
		Control:     q.control,
		Budget:      q.budget,
		Metrics:     q.metrics,
	}

	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- Run(ctx, cfg, deps) }()
	q.stop = func() error {
		cancel()
		return <-ended
	}
	synctest.Wait()
}

// stopRun ends the current Run, if there is one.
func (q *queueHarness) stopRun() {
	if stop := q.stop; stop != nil {
		q.stop = nil
		assert.NoError(q.t, stop()) // it may run in a goroutine of its own
	}
}

// advance lets d pass, and waits until the Run is idle.
func (q *queueHarness) advance(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// putEvents accepts n events now.
func (q *queueHarness) putEvents(n int, edits ...func(*Delivery)) {
	q.locked(func() {
		for range n {
			seq := uint64(len(q.batches) + 1)
			name := strconv.FormatUint(seq, 10)
			d := Delivery{Seq: seq, Position: queuePosition(seq), Accepted: time.Now().UnixNano(), Event: event.Event{ID: "e" + name}}
			for _, edit := range edits {
				edit(&d)
			}
			q.batches = append(q.batches, Batch{ID: "c" + name, First: seq, Last: seq, Deliveries: []Delivery{d}})
		}
		q.notify()
	})
	synctest.Wait()
}

func queuePosition(seq uint64) event.Position { return event.Position{Index: 100 + seq} }

func withKey(key uint64) func(*Delivery) { return func(d *Delivery) { d.OrderKey = key } }

func withDelaySeconds(seconds int) func(*Delivery) {
	return func(d *Delivery) {
		d.Event.Extensions = []event.Extension{{Name: event.ExtensionDelay, Value: strconv.Itoa(seconds)}}
	}
}

// withWeight pads an event until it counts as so many bytes.
func withWeight(bytes int) func(*Delivery) {
	data := make([]byte, bytes)
	return func(d *Delivery) { d.Event.Data = data[weight([]Delivery{*d}):] }
}

// leasedByEarlierOwner leaves the state of an earlier Run that has just leased the event.
func (q *queueHarness) leasedByEarlierOwner(r Receipt, length time.Duration) {
	now := time.Now()
	q.prior[r.Seq] = Prior{Attempts: r.Attempt, FirstFailed: now, LastFailed: now, Class: delivery.ClassLease, RetryAfter: length}
}

func (q *queueHarness) tryReceive(most int, lease time.Duration) ([]Received, error) {
	defer synctest.Wait()
	return q.control.Receive(q.callContext(), Receive{Worker: "ann", Most: most, Lease: lease})
}

// callContext expires after a minute, to end a call that would wait forever.
func (q *queueHarness) callContext() context.Context {
	ctx, cancel := context.WithTimeout(q.t.Context(), time.Minute)
	q.t.Cleanup(cancel)
	return ctx
}

// receiveUpTo leases up to most events to the worker "ann", and returns their sequence numbers.
func (q *queueHarness) receiveUpTo(most int, lease time.Duration) (seqs []uint64) {
	q.t.Helper()
	got, err := q.tryReceive(most, lease)
	require.NoError(q.t, err)
	for _, r := range got {
		seqs = append(seqs, r.Seq)
	}
	return seqs
}

// requireReceives requires that a receive gets exactly these events, and leases them for a minute.
func (q *queueHarness) requireReceives(seqs ...uint64) {
	q.t.Helper()
	require.Equal(q.t, seqs, q.receiveUpTo(MaxReceive, time.Minute))
}

func (q *queueHarness) requireNothingToReceive() {
	q.t.Helper()
	require.Empty(q.t, q.receiveUpTo(MaxReceive, time.Minute))
}

func (q *queueHarness) settle(all ...Settlement) []Settled {
	q.t.Helper()
	got, err := q.control.Settle(q.callContext(), "ann", all)
	require.NoError(q.t, err)
	synctest.Wait()
	return got
}

// acknowledge acknowledges an event with the receipt of its first receive.
func (q *queueHarness) acknowledge(seq uint64) Settled {
	q.t.Helper()
	return q.acknowledgeWith(Receipt{Seq: seq, Attempt: 1})
}

func (q *queueHarness) acknowledgeWith(r Receipt) Settled {
	q.t.Helper()
	return q.settle(Settlement{Receipt: r, Acknowledge: true})[0]
}

// changeLease sets the remaining length of a lease, with the receipt of the event's first receive.
func (q *queueHarness) changeLease(seq uint64, rest time.Duration) Settled {
	q.t.Helper()
	return q.settle(Settlement{Receipt: Receipt{Seq: seq, Attempt: 1}, Lease: rest})[0]
}

// giveBack returns an event to the queue, with the receipt of its first receive.
func (q *queueHarness) giveBack(seq uint64) Settled {
	q.t.Helper()
	return q.changeLease(seq, 0)
}

// awaitReady starts an AwaitReady. Its result arrives on the channel.
func (q *queueHarness) awaitReady(node string) <-chan bool {
	woken := make(chan bool, 1)
	control := q.control
	ctx := q.callContext()
	go func() { woken <- control.AwaitReady(ctx, node) }()
	synctest.Wait()
	return woken
}

func (q *queueHarness) status() Status {
	s, err := q.control.Status(q.t.Context())
	require.NoError(q.t, err)
	return s
}

// failures returns the reasons in the history of a pending event.
func (q *queueHarness) failures(seq uint64) (reasons []string) {
	w, err := q.control.Inspect(q.t.Context(), seq, 0)
	require.NoError(q.t, err)
	for _, f := range w.Failures {
		reasons = append(reasons, f.Reason)
	}
	return reasons
}

// readLocked reads a field that harness.mu guards.
func readLocked[T any](q *queueHarness, field *T) (value T) {
	q.locked(func() { value = *field })
	return value
}

func (q *queueHarness) lastOutcome() Outcome {
	all := readLocked(q, &q.outcomes)
	return all[len(all)-1]
}

// discard resolves an event behind the Run's back.
func (q *queueHarness) discard(seq uint64) { q.locked(func() { q.resolved[seq] = delivery.Filtered }) }

func (q *queueHarness) pendingIn(first, last uint64) (n uint64) {
	q.locked(func() {
		for seq := first; seq <= min(last, uint64(len(q.batches))); seq++ {
			if q.resolved[seq] == 0 {
				n++
			}
		}
	})
	return n
}

func (q *queueHarness) Next(ctx context.Context, after uint64) (Batch, error) {
	b, err := q.harness.Next(ctx, after)
	for i := range b.Deliveries {
		d := &b.Deliveries[i]
		d.Due, _ = readLocked(q, &q.timetable).Due(ctx, d, d.Accepted) // it has no expression
	}
	time.Sleep(readLocked(q, &q.readTakes))
	q.locked(func() { q.read = max(q.read, b.Last) })
	return b, err
}

func (q *queueHarness) Propose(ctx context.Context, outcomes []Outcome) error {
	time.Sleep(readLocked(q, &q.commitTakes))
	return q.harness.Propose(ctx, outcomes)
}

func (q *queueHarness) Load(seq uint64, at event.Position) (b Batch, err error) {
	q.locked(func() { q.loads++ })
	time.Sleep(readLocked(q, &q.loadTakes))
	if at != queuePosition(seq) {
		q.t.Errorf("event %d is not at %s", seq, at)
	}
	q.locked(func() {
		if err = q.loadErr; err == nil {
			b = q.batches[seq-1]
		}
	})
	return b, err
}

func (q *queueHarness) PendingAfter(seq uint64) bool { return q.pendingIn(seq+1, 1<<62) > 0 }

func (q *queueHarness) MayLease() bool { return !readLocked(q, &q.stateFull) }

func (q *queueHarness) LastLease() (last uint64, end time.Time) {
	q.locked(func() {
		for seq, prior := range q.prior {
			if prior.Class != delivery.ClassLease || q.resolved[seq] != 0 {
				continue
			}
			last = max(last, seq)
			if ends := prior.LastFailed.Add(prior.RetryAfter); ends.After(end) {
				end = ends
			}
		}
	})
	return last, end
}

func (q *queueHarness) Redrive(_ context.Context, b *Batch) (err error) {
	q.locked(func() {
		q.redriven = append(q.redriven, b.Deliveries[0].Event.ID)
		err = q.redriveErr
	})
	return err
}
