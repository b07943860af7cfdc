package owner

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit"
	"penstock/emit/factory"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
)

// runs replaces emit.Run and records the calls of Runners.
type runs struct {
	mu   sync.Mutex
	now  map[delivery.EmitterRef]int
	log  []string
	most int
	// stopping is how long a run takes to stop. end is its result.
	stopping time.Duration
	end      error
	// fail ends a run at once.
	fail error
}

func (r *runs) run(ctx context.Context, info fsm.EmitterInfo) error {
	at := info.EmitterRef
	r.note(at, 1, fmt.Sprintf("+%s/%d", info.Emitter, info.Epoch))
	defer r.note(at, -1, fmt.Sprintf("-%s/%d", info.Emitter, info.Epoch))
	if err := r.failure(); err != nil {
		return err
	}
	<-ctx.Done()
	time.Sleep(r.stopping)
	return r.end
}

func (r *runs) note(at delivery.EmitterRef, change int, text string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.now == nil {
		r.now = map[delivery.EmitterRef]int{}
	}
	r.now[at] += change
	r.most = max(r.most, r.now[at])
	r.log = append(r.log, text)
}

// running returns the current and the peak number of concurrent runs of one emitter.
func (r *runs) running(e fsm.EmitterInfo) (now, most int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.now[e.EmitterRef], r.most
}

func (r *runs) failWith(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.fail = err
}

func (r *runs) failure() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.fail
}

func (r *runs) text() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return strings.Join(r.log, " ")
}

// started runs Runners with recorded runs inside a synctest bubble; stop ends it and waits.
func started(b *testbed.Bed, r *runs) (runners *Runners, stop func()) {
	runners = New(depsOf(b))
	runners.run = r.run
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		runners.Run(ctx)
	}()
	waitIdle()
	return runners, func() { cancel(); <-done }
}

// waitIdle lets Runners see the committed entries.
func waitIdle() { time.Sleep(100 * time.Millisecond); synctest.Wait() }

func bubble(t *testing.T, f func(t *testing.T, b *testbed.Bed)) {
	synctest.Test(t, func(t *testing.T) {
		b := testbed.New(t)
		b.Put(orders(stdout("out")))
		f(t, b)
	})
}

func TestAnEmitterRunsHereOnlyWhileThisNodeOwnsIt(t *testing.T) {
	bubble(t, func(t *testing.T, b *testbed.Bed) {
		r := &runs{}
		_, stop := started(b, r)
		require.Empty(t, r.text())

		e := owned(b)
		waitIdle()
		require.Equal(t, "+out/1", r.text())

		b.Send("orders", "a")
		waitIdle()
		require.Equal(t, "+out/1", r.text(), "a change that keeps the ownership restarts nothing")

		e = b.Own(e, "n2")
		waitIdle()
		require.Equal(t, "+out/1 -out/1", r.text())

		b.Own(e, "n1")
		waitIdle()
		require.Equal(t, "+out/1 -out/1 +out/3", r.text())

		b.Commit(command.EmitterPause{EmitterRef: e.EmitterRef, Paused: true})
		waitIdle()
		require.Equal(t, "+out/1 -out/1 +out/3 -out/3", r.text())

		b.Commit(command.EmitterPause{EmitterRef: e.EmitterRef})
		waitIdle()
		stop()
		require.Equal(t, "+out/1 -out/1 +out/3 -out/3 +out/3 -out/3", r.text())
	})
}

// However often an emitter changes hands while one run of it takes its time to stop, two never run at once.
func TestAnEmitterNeverRunsTwiceAtOnce(t *testing.T) {
	bubble(t, func(t *testing.T, b *testbed.Bed) {
		r := &runs{stopping: 5 * time.Second}
		_, stop := started(b, r)
		e := owned(b)
		waitIdle()

		for i := range 6 {
			node := "n1"
			if i%2 == 0 {
				node = "n2"
			}
			e = b.Own(e, node)
			waitIdle()
		}

		c := orders(stdout("out"))
		c.Emitters[0].Concurrency = 77
		b.Put(c) // another version of the spec
		waitIdle()

		time.Sleep(time.Minute)
		now, most := r.running(e)
		require.Equal(t, 1, most)
		require.Equal(t, 1, now, "the last one runs")
		require.True(t, strings.HasSuffix(r.text(), fmt.Sprintf("+out/%d", e.Epoch)))

		stop()
		now, most = r.running(e)
		require.Zero(t, now)
		require.Equal(t, 1, most)
	})
}

func TestRunnersStopSideBySide(t *testing.T) {
	bubble(t, func(t *testing.T, b *testbed.Bed) {
		b.Put(orders(stdout("a"), stdout("b"), stdout("c")))
		for _, name := range []string{"a", "b", "c"} {
			b.Own(b.Emitter("orders", name), "n1")
		}
		r := &runs{stopping: 5 * time.Second}
		_, stop := started(b, r)
		begin := time.Now()
		stop()
		require.Less(t, time.Since(begin), 6*time.Second)
		require.Equal(t, 3, strings.Count(r.text(), "-"))
	})
}

func TestRunThatEndsByItselfIsRestarted(t *testing.T) {
	bubble(t, func(t *testing.T, b *testbed.Bed) {
		r := &runs{fail: errors.New("no such directory")}
		owned(b)
		_, stop := started(b, r)
		time.Sleep(10 * restartPause)
		stop()
		n := strings.Count(r.text(), "+")
		require.GreaterOrEqual(t, n, 10)
		require.LessOrEqual(t, n, 12, "with a pause")
	})
}

// The leader knows of the new epoch before this node does. An attempt made under the old one could only cause a duplicate.
func TestRunOfAStaleEpochIsNotRestarted(t *testing.T) {
	bubble(t, func(t *testing.T, b *testbed.Bed) {
		r := &runs{fail: fmt.Errorf("run: %w", emit.ErrStaleEpoch)}
		e := owned(b)
		_, stop := started(b, r)
		time.Sleep(time.Minute)
		require.Equal(t, "+out/1 -out/1", r.text())
		r.failWith(nil)
		b.Own(e, "n1")
		waitIdle()
		require.Equal(t, "+out/1 -out/1 +out/2", r.text())
		stop()
	})
}

// Exit code 14 is for outcomes that this node knew when it stopped, not for those of an emitter that had moved before.
func TestOnlyAnEmitterThatStopsWithTheNodeFailsTheDrain(t *testing.T) {
	bubble(t, func(t *testing.T, b *testbed.Bed) {
		r := &runs{end: fmt.Errorf("run: %w", emit.ErrNotDrained)}
		e := owned(b)
		runners, stop := started(b, r)

		b.Own(e, "n2")
		waitIdle()
		require.Equal(t, "+out/1 -out/1", r.text())

		stop()
		require.NoError(t, runners.Flushed())
	})

	bubble(t, func(t *testing.T, b *testbed.Bed) {
		r := &runs{end: fmt.Errorf("run: %w", emit.ErrNotDrained)}
		owned(b)
		runners, stop := started(b, r)
		require.NoError(t, runners.Flushed())

		stop()
		require.ErrorIs(t, runners.Flushed(), emit.ErrNotDrained)
	})
}

// The leader asks a leaving node to hand over. If the emitter stops for that while the node stops, its known outcomes
// can still be uncommitted. The same holds for an emitter whose next run here had no time to begin.
func TestAnEmitterThatIsHandedOverWhileTheNodeStopsFailsTheDrainToo(t *testing.T) {
	handOver := func(b *testbed.Bed, e fsm.EmitterInfo, to string) {
		b.Commit(command.Handover{Items: []command.Assignment{moveOf(e, to)}})
		waitIdle()
	}

	for _, steps := range [][]string{{"n2"}, {"n2", "n1"}, {"n2", "n1", "n2"}} {
		bubble(t, func(t *testing.T, b *testbed.Bed) {
			r := &runs{end: fmt.Errorf("run: %w", emit.ErrNotDrained), stopping: 5 * time.Second}
			e := owned(b)
			runners, stop := started(b, r)

			for _, to := range steps {
				handOver(b, e, to)
			}

			b.BeforePropose = func(context.Context, []byte) error { return errors.New("no leader") }
			stop()

			require.ErrorIs(t, runners.Flushed(), emit.ErrNotDrained, steps)
			require.Equal(t, "+out/1 -out/1", r.text(), steps)
		})
	}
}

// The whole path: pending in the state machine, read from the log, delivered, outcome committed, ledger balanced.
func TestOwnerDeliversEventsAndCommitsTheirOutcomes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := testbed.New(t)
		b.Put(orders(stdout("out")))
		owned(b)

		var out bytes.Buffer
		deps := depsOf(b)
		deps.Sinks = factory.Deps{DataDir: t.TempDir(), NodeID: "n1", Stdout: &out}
		runners := New(deps)
		ctx, cancel := context.WithCancel(context.Background())
		done := make(chan struct{})
		go func() { defer close(done); runners.Run(ctx) }()

		// The third event of each request is a duplicate of the first.
		const requests = 50
		const accepted = 2 * requests
		for i := range requests {
			b.Send("orders", fmt.Sprint(i, "a"), fmt.Sprint(i, "b"), fmt.Sprint(i, "a"))
		}
		time.Sleep(10 * time.Second)

		e := b.Emitter("orders", "out")
		require.Zero(t, e.Pending)
		ledger, _ := b.Machine.LedgerOf("orders")
		require.True(t, ledger.Rows[0].Balanced())
		require.Equal(t, uint64(accepted), ledger.Rows[0].Delivered)

		cancel()
		<-done
		require.NoError(t, runners.Flushed())
		require.Equal(t, accepted, bytes.Count(out.Bytes(), []byte{'\n'}), "each accepted event once")
	})
}

// rejectingFirst rejects the channel's first event for a minute, and accepts all others.
type rejectingFirst struct{ until time.Time }

func (s rejectingFirst) Deliver(_ context.Context, b *emit.Batch) emit.Result {
	if b.First == 1 && time.Now().Before(s.until) {
		return emit.Result{Class: delivery.ClassTransient, Status: 503}
	}
	return emit.Result{OK: true}
}

func (rejectingFirst) Close() error { return nil }

// Right after its start a node has an old state, and would resend delivered events.
func TestNoEmitterStartsBeforeTheNodeHasCaughtUp(t *testing.T) {
	bubble(t, func(t *testing.T, b *testbed.Bed) {
		owned(b)
		r := &runs{}
		var caughtUp atomic.Bool
		deps := depsOf(b)
		deps.CaughtUp = caughtUp.Load
		runners := New(deps)
		runners.run = r.run

		ctx, cancel := context.WithCancel(context.Background())
		done := make(chan struct{})
		go func() {
			defer close(done)
			runners.Run(ctx)
		}()
		waitIdle()
		require.Empty(t, r.text())

		caughtUp.Store(true)
		waitIdle()
		require.Equal(t, "+out/1", r.text())

		caughtUp.Store(false) // once is enough: from then on the lease decides
		waitIdle()
		require.Equal(t, "+out/1", r.text())

		cancel()
		<-done
	})
}

func TestOnlyItsOwnSettingsRestartAnEmitter(t *testing.T) {
	bubble(t, func(t *testing.T, b *testbed.Bed) {
		owned(b)
		r := &runs{}
		_, stop := started(b, r)
		defer stop()

		c, want := orders(stdout("out")), "+out/1"
		for i, step := range []struct {
			restarts bool
			change   func()
		}{
			{false, func() { c.Retention.Keep *= 2 }},
			{false, func() { c.Retention.MaxUnresolved = 2 << 20 }},
			{false, func() { c.Emitters = append(c.Emitters, stdout("other")) }},
			{true, func() { c.Emitters[0].Concurrency = 3 }},
			{true, func() { c.Order = spec.OrderKey }},
			{true, func() { c.OnKeyFailure = "skip" }},
			{true, func() { c.Semantics = spec.AtMostOnce }},
			{true, func() { c.Semantics = spec.AtLeastOnce }},
			{false, func() { c.Types = []string{"t"} }},
			{false, func() { c.Emitters[0].Start = "earliest" }},
			{true, func() { c.Emitters = []spec.Emitter{spec.NewQueue("out", "q")} }},
			{false, func() { c.Emitters[0].Queue.SQS = &spec.QueueSQS{Tags: map[string]string{"alive": "now"}} }},
			{false, func() { c.Emitters[0].Queue.Lease *= 2 }},
			{false, func() { c.Emitters[0].Queue.Wait = spec.Duration(time.Second) }},
			{false, func() { c.Emitters[0].Queue.Body = spec.BodyData }},
			{true, func() { c.Emitters[0].Delay = spec.Duration(time.Second) }},
		} {
			step.change()
			b.Put(c)
			waitIdle()

			if step.restarts {
				want += " -out/1 +out/1"
			}
			require.Equal(t, want, r.text(), "step %d", i)
		}
	})
}

// The leader confirms a claim before a node with a slow disk has applied it.
func TestARestartedEmitterWaitsForItsOwnOutcomes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := testbed.New(t)
		b.Put(orders(cutting(1)))
		owned(b)

		deps, applied, runs := depsOf(b), make(chan struct{}), atomic.Int32{}
		deps.ReadIndex = func(ctx context.Context) (uint64, error) {
			select {
			case <-applied:
			case <-ctx.Done():
			}
			return 0, ctx.Err()
		}
		r := New(deps)
		r.run = func(ctx context.Context, _ fsm.EmitterInfo) error {
			runs.Add(1)
			<-ctx.Done()
			return nil
		}

		// Let only the first run catch up.
		go r.Run(t.Context())
		applied <- struct{}{}
		synctest.Wait()

		// The new batch size restarts the emitter, but the second run has to wait.
		b.Put(orders(cutting(2)))
		time.Sleep(time.Minute)
		require.EqualValues(t, 1, runs.Load())

		close(applied)
		time.Sleep(2 * restartPause)
		require.EqualValues(t, 2, runs.Load())
	})
}

func TestAnEmitterStartsOnANodeThatAlwaysLags(t *testing.T) {
	bubble(t, func(t *testing.T, b *testbed.Bed) {
		owned(b)
		deps, r := depsOf(b), &runs{}
		deps.ReadIndex = func(context.Context) (uint64, error) {
			applied, _ := b.Machine.Applied()
			return applied + 1, context.DeadlineExceeded
		}
		runners := New(deps)
		runners.run = r.run

		go runners.Run(t.Context())
		time.Sleep(time.Minute)
		require.Empty(t, r.text())

		// This entry brings the node to the index that it was first given, although a new call would return a later one.
		b.Send("orders", "a")
		time.Sleep(2 * restartPause)
		require.Equal(t, "+out/1", r.text())
	})
}

func TestUncommittedOutcomesFailTheDrainWhileTheNextRunCatchesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := testbed.New(t)
		b.Put(orders(cutting(1)))
		owned(b)
		deps, cutOff := depsOf(b), atomic.Bool{}
		deps.ReadIndex = func(context.Context) (uint64, error) {
			if cutOff.Load() {
				return 0, errors.New("no leader")
			}
			return 1, nil
		}

		runners := New(deps)
		runners.run = (&runs{end: emit.ErrNotDrained}).run

		// After a second, the node loses its leader and a new batch size restarts the emitter.
		ctx, stop := context.WithTimeout(t.Context(), time.Minute)
		defer stop()
		time.AfterFunc(time.Second, func() { cutOff.Store(true); b.Put(orders(cutting(2))) })
		runners.Run(ctx)

		require.ErrorIs(t, runners.Flushed(), emit.ErrNotDrained)
	})
}
