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
		q.cfg.Emitter.Kind, q.cfg.Emitter.Queue, q.cfg.Emitter.Retry.TTL = spec.KindQueue, &spec.Queue{Name: "Q"}, 0
		q.cfg.Resolved = func(first, last uint64) bool { return q.pendingIn(first, last) == 0 }
		defer q.halt()
		test(t, q)
	})
}

func queueCase(t *testing.T, name string, test func(t *testing.T, q *queueHarness)) {
	t.Run(name, func(t *testing.T) { queueTest(t, test) })
}

// run ends the current Run, if there is one, and starts the next.
func (q *queueHarness) run() {
	q.halt()
	q.control = NewControl()
	cfg := q.cfg
	q.set(func() { q.timetable = NewTimetable(&cfg.Emitter, cfg.Order, SinkDeps{}) })
	deps := Deps{Source: q, Proposer: q, DeadLetters: q, Lease: q, Queue: q, Target: q.target(cfg), Control: q.control, Budget: q.budget, Metrics: q.metrics}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- Run(ctx, cfg, deps) }()
	q.stop = func() error { cancel(); return <-ended }
	synctest.Wait()
}

func (q *queueHarness) halt() {
	if stop := q.stop; stop != nil {
		q.stop = nil
		assert.NoError(q.t, stop()) // it may run in a goroutine of its own
	}
}

func (q *queueHarness) pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// put accepts n events now.
func (q *queueHarness) put(n int, edits ...func(*Delivery)) {
	q.set(func() {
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

func queueKey(key uint64) func(*Delivery) { return func(d *Delivery) { d.OrderKey = key } }

func queueDelay(seconds int) func(*Delivery) {
	return func(d *Delivery) {
		d.Event.Extensions = []event.Extension{{Name: event.ExtensionDelay, Value: strconv.Itoa(seconds)}}
	}
}

// queueWeight pads an event until it counts as so many bytes.
func queueWeight(bytes int) func(*Delivery) {
	data := make([]byte, bytes)
	return func(d *Delivery) { d.Event.Data = data[weight([]Delivery{*d}):] }
}

// leasedBefore leaves the state of an earlier Run that has just leased the event.
func (q *queueHarness) leasedBefore(seq uint64, attempts uint32, length time.Duration) {
	now := time.Now()
	q.prior[seq] = Prior{Attempts: attempts, FirstFailed: now, LastFailed: now, Class: delivery.ClassLease, RetryAfter: length}
}

func (q *queueHarness) tryReceive(most int, lease time.Duration) ([]Received, error) {
	defer synctest.Wait()
	return q.control.Receive(q.patience(), Receive{Worker: "ann", Most: most, Lease: lease})
}

// patience ends a call that would wait for ever.
func (q *queueHarness) patience() context.Context {
	ctx, cancel := context.WithTimeout(q.t.Context(), time.Minute)
	q.t.Cleanup(cancel)
	return ctx
}

// receive returns the sequence numbers of the events.
func (q *queueHarness) receive(most int, lease time.Duration) (seqs []uint64) {
	q.t.Helper()
	got, err := q.tryReceive(most, lease)
	require.NoError(q.t, err)
	for _, r := range got {
		seqs = append(seqs, r.Seq)
	}
	return seqs
}

// gives requires that a receive gets exactly these events, and leases them for a minute.
func (q *queueHarness) gives(seqs ...uint64) {
	q.t.Helper()
	require.Equal(q.t, seqs, q.receive(MaxReceive, time.Minute))
}

func (q *queueHarness) settle(all ...Settlement) []Settled {
	q.t.Helper()
	got, err := q.control.Settle(q.patience(), "ann", all)
	require.NoError(q.t, err)
	synctest.Wait()
	return got
}

func (q *queueHarness) acknowledge(seq uint64, attempt uint32) Settled {
	q.t.Helper()
	return q.settle(Settlement{Receipt: Receipt{seq, attempt}, Acknowledge: true})[0]
}

func (q *queueHarness) change(seq uint64, attempt uint32, rest time.Duration) Settled {
	q.t.Helper()
	return q.settle(Settlement{Receipt: Receipt{seq, attempt}, Lease: rest})[0]
}

// watch starts an AwaitReady. Its result arrives on the channel.
func (q *queueHarness) watch(node string) <-chan bool {
	woken, control, ctx := make(chan bool, 1), q.control, q.patience()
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

// queueField reads a field that harness.mu guards.
func queueField[T any](q *queueHarness, field *T) (value T) {
	q.set(func() { value = *field })
	return value
}

func (q *queueHarness) lastOutcome() Outcome {
	all := queueField(q, &q.outcomes)
	return all[len(all)-1]
}

// discard resolves an event behind the Run's back.
func (q *queueHarness) discard(seq uint64) { q.set(func() { q.resolved[seq] = delivery.Filtered }) }

func (q *queueHarness) pendingIn(first, last uint64) (n uint64) {
	q.set(func() {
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
		d.Due, _ = queueField(q, &q.timetable).Due(ctx, d, d.Accepted) // it has no expression
	}
	time.Sleep(queueField(q, &q.readTakes))
	q.set(func() { q.read = max(q.read, b.Last) })
	return b, err
}

func (q *queueHarness) Propose(ctx context.Context, outcomes []Outcome) error {
	time.Sleep(queueField(q, &q.commitTakes))
	return q.harness.Propose(ctx, outcomes)
}

func (q *queueHarness) Load(seq uint64, at event.Position) (b Batch, err error) {
	q.set(func() { q.loads++ })
	time.Sleep(queueField(q, &q.loadTakes))
	if at != queuePosition(seq) {
		q.t.Errorf("event %d is not at %s", seq, at)
	}
	q.set(func() {
		if err = q.loadErr; err == nil {
			b = q.batches[seq-1]
		}
	})
	return b, err
}

func (q *queueHarness) PendingAfter(seq uint64) bool { return q.pendingIn(seq+1, 1<<62) > 0 }

func (q *queueHarness) MayLease() bool { return !queueField(q, &q.stateFull) }

func (q *queueHarness) LastLease() (last uint64, end time.Time) {
	q.set(func() {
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
	q.set(func() { q.redriven, err = append(q.redriven, b.Deliveries[0].Event.ID), q.redriveErr })
	return err
}
