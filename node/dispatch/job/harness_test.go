package job

import (
	"context"
	"log/slog"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"penstock/dlq"
	"penstock/emit"
	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/loop"
	"penstock/internal/spec"
	"penstock/node/dispatch/routing"
	"penstock/node/internal/testbed"
	"penstock/node/storage/logread"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// harness is a node with channel c and its emitter e. It is also the destination.
type harness struct {
	*testbed.Bed
	t           *testing.T
	channel     spec.Channel
	log         logread.Log
	positions   []event.Position // by sequence number - 1
	cause       delivery.Cause   // of the outcomes of finished
	response    func(*emit.Batch) emit.Result
	registry    *prometheus.Registry
	metrics     *emit.Metrics
	pendingKeys int           // see Deps.PendingKeys
	slowness    time.Duration // is added to the time of each attempt
	stopCause   error         // with which an owner stops

	mu       sync.Mutex
	attempts int
	taken    []taken
	noted    []dlq.Change

	atOnce, mostAtOnce int // attempts that run
}

type taken struct {
	seq       uint64
	id, batch string
}

// inVirtualTime runs a test at the newest feature level.
func inVirtualTime(t *testing.T, order spec.Order, batch int, test func(*testing.T, *harness)) {
	atFirstLevel(t, order, batch, func(t *testing.T, h *harness) {
		h.raiseLevel()
		test(t, h)
	})
}

func (h *harness) raiseLevel() { h.Commit(command.Feature{Level: fsm.FeatureLevel}) }

func atFirstLevel(t *testing.T, order spec.Order, batch int, test func(*testing.T, *harness)) {
	bed := testbed.New(t)
	synctest.Test(t, func(t *testing.T) {
		h := &harness{Bed: bed, t: t, log: bed.Log, response: func(*emit.Batch) emit.Result { return emit.Result{OK: true} }}
		h.registry = prometheus.NewRegistry()
		h.metrics = emit.NewMetrics(h.registry)
		h.channel = spec.Channel{
			Name:      "c",
			Semantics: spec.AtLeastOnce,
			Order:     order,
			Emitters: []spec.Emitter{
				{Name: "e", Kind: spec.KindStdout, Batch: spec.Batch{Events: batch, Linger: spec.Duration(time.Second)}},
			},
		}
		h.Put(h.channel)
		h.Own(h.Emitter("c", "e"), "n1")
		test(t, h)
	})
}

// Deliver takes between 10 and 70 ms, so concurrent batches overtake each other.
func (h *harness) Deliver(ctx context.Context, b *emit.Batch) emit.Result {
	h.mu.Lock()
	h.atOnce++
	h.mostAtOnce = max(h.mostAtOnce, h.atOnce)
	h.mu.Unlock()
	time.Sleep(time.Duration(7-b.First%7) * 10 * time.Millisecond)
	cutOff := h.slowness > 0 && !loop.Sleep(ctx, h.slowness)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.atOnce--
	if cutOff {
		return emit.Result{Class: delivery.ClassTransient}
	}
	h.attempts++
	res := h.response(b)
	for _, d := range b.Deliveries {
		if res.Of(d.Seq).OK {
			h.taken = append(h.taken, taken{d.Seq, d.Event.ID, b.ID})
		}
	}
	return res
}

func (h *harness) NoteReplays(_ context.Context, failed []dlq.Change) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.noted = append(h.noted, failed...)
	return nil
}

func (h *harness) Close() error { return nil }

func (h *harness) seqs() (all []uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, x := range h.taken {
		all = append(all, x.seq)
	}
	return all
}

// finished adds n events in one entry, and commits an outcome for them. Event number i has the id i, the key i%3 and
// the type t.(i%2).
func (h *harness) finished(n int, kind delivery.Kind, status uint16) {
	events, first := make([]event.Event, n), len(h.positions)+1
	for i := range events {
		events[i] = testbed.Event(strconv.Itoa(first + i))
		events[i].Subject, events[i].Type = strconv.Itoa((first+i)%3), "t."+strconv.Itoa((first+i)%2)
	}
	index, _ := h.Commit(h.RequestOf("c", events...))
	for i := range events {
		h.positions = append(h.positions, event.Position{Index: index, Ordinal: uint32(i)})
	}
	e := h.Emitter("c", "e")
	for _, c := range h.Machine.Batches(e.EmitterRef, uint64(first), n) {
		o := command.Outcome{First: c.First, Last: c.Last, Kind: kind, Status: status, Cause: h.cause}
		if kind == delivery.Dead || kind == delivery.Poison {
			o.Positions = h.positions[c.First-1 : c.Last]
			o.Batch = uuid.MustParse(h.Machine.BatchID(e.EmitterRef, h.positions[c.First-1], h.positions[c.Last-1]))
		}
		require.Equal(h.t, command.OK, h.Report(e, o))
	}
}

func (h *harness) start(c command.JobStart, to string) {
	c.ID, c.EmitterRef, c.Target = uuid.New(), h.Emitter("c", "e").EmitterRef, h.Emitter("c", to).EmitterIndex
	h.Commit(command.AuditIntent{ID: c.ID, Actor: "ops"}, c)
	require.Equal(h.t, c.ID, h.job().ID)
}

// job returns the newest job.
func (h *harness) job() fsm.Job {
	all := h.Machine.Jobs()
	return all[len(all)-1]
}

func (h *harness) control(state command.JobState) {
	h.Commit(command.JobControl{ID: h.job().ID, State: state})
}

func (h *harness) service(log logread.Log) *Service {
	return New(Deps{
		NodeID:  "n1",
		Machine: h.Machine,
		Log:     logread.NewClusterLog("n1", log, h.Machine, h.Bed),
		Reader:  logread.New(log, h.Machine, 1<<20),
		Cluster: h.Bed,
		Records: h,
		Filters: routing.NewWorkers(),
		Logger:  slog.New(slog.DiscardHandler),

		PendingKeys: h.pendingKeys,
	})
}

// own runs the newest job's target in a new epoch, and shares no memory with earlier owners.
func (h *harness) own() (stop func()) {
	e := h.Own(h.Emitter("c", h.job().To), "n1")
	cfg := emit.Config{
		Channel:       e.Channel,
		EmitterRef:    e.EmitterRef,
		Emitter:       e.Spec,
		Epoch:         e.Epoch,
		Order:         e.Order,
		OnKeyFailure:  e.OnKeyFailure,
		Grace:         time.Second,
		HandoverGrace: 10 * time.Second,
		Now:           time.Now,
		Drain:         time.Second,
		Pending:       func() uint64 { return 0 },
		Outdated: func() bool {
			now, _ := h.Machine.Emitter(e.EmitterRef)
			return now.Spec.Filter != e.Spec.Filter
		},
	}
	ctx, cancel := context.WithCancelCause(h.t.Context())
	var running sync.WaitGroup
	service := h.service(h.log)
	running.Go(func() { service.ReportStops(ctx) })
	running.Go(func() {
		service.Run(ctx, cfg, emit.Deps{Lease: testbed.Lease{}, Target: emit.NewTarget(cfg, h, testbed.Lease{}, h.metrics)})
	})
	stop = func() {
		cancel(h.stopCause)
		running.Wait()
	}
	h.t.Cleanup(stop)
	return stop
}

func (h *harness) runFor(d time.Duration) {
	defer h.own()()
	time.Sleep(d)
}

// finish runs the newest job to its end, and checks its balance.
func (h *harness) finish(delivered, failed, skipped, gone uint64) {
	h.t.Helper()
	h.runFor(5 * time.Minute)
	j := h.job()
	require.Equal(h.t, delivered, j.Delivered)
	require.Equal(h.t, failed, j.Failed)
	require.Equal(h.t, skipped, j.Skipped)
	require.Equal(h.t, gone, j.Gone)
	require.Zero(h.t, j.Pending())
	require.Equal(h.t, command.JobDone, j.State)
}

func (h *harness) openLetters() int { return len(h.Machine.DeadLetters("", "", "")) }

// reject responds to every batch that starts at seq with a failure.
func (h *harness) reject(seq uint64, failure emit.Result) {
	h.response = func(c *emit.Batch) emit.Result {
		if c.First == seq {
			return failure
		}
		return emit.Result{OK: true}
	}
}
