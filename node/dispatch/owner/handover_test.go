package owner

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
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

// receiver is a slow destination that counts the requests of both nodes.
type receiver struct {
	takes time.Duration
	mu    sync.Mutex
	seen  map[uint64]int
	by    map[string]int
	now   map[string]int
	both  bool // two nodes were sending at once
}

type sender struct {
	r    *receiver
	node string
}

func (s sender) Deliver(ctx context.Context, b *emit.Batch) emit.Result {
	takes := s.r.begin(s.node, b)
	defer s.r.end(s.node)
	select {
	case <-time.After(takes):
		return emit.Result{OK: true}
	case <-ctx.Done():
		return emit.Result{Class: delivery.ClassTransient, Reason: "cut off"}
	}
}

func (s sender) Close() error { return nil }

func (r *receiver) begin(node string, b *emit.Batch) (takes time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, d := range b.Deliveries {
		r.seen[d.Seq]++
	}
	r.by[node]++
	r.now[node]++
	busy := 0
	for _, n := range r.now {
		if n > 0 {
			busy++
		}
	}
	r.both = r.both || busy > 1
	return r.takes
}

func (r *receiver) end(node string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.now[node]--
}

func (r *receiver) duplicates() (n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, times := range r.seen {
		n += times - 1
	}
	return n
}

// pair is two nodes on one state, as if both had always applied everything.
type pair struct {
	*testbed.Bed
	t     *testing.T
	r     *receiver
	nodes map[string]*Runners
	stop  map[string]func()
	sent  int
}

func pairOf(t *testing.T, takes time.Duration, change func(*Deps)) *pair {
	p := &pair{
		Bed:   testbed.New(t),
		t:     t,
		nodes: map[string]*Runners{},
		stop:  map[string]func(){},
		r:     &receiver{takes: takes, seen: map[uint64]int{}, by: map[string]int{}, now: map[string]int{}},
	}
	out := stdout("out")
	out.Concurrency = 256
	p.Put(orders(out))
	owned(p.Bed)
	for _, node := range []string{"n1", "n2"} {
		deps := depsOf(p.Bed)
		deps.NodeID = node
		if change != nil {
			change(&deps)
		}
		r := New(deps)
		r.newSink = func(spec.Emitter, factory.Deps) (emit.Sink, error) { return sender{p.r, node}, nil }
		ctx, cancel := context.WithCancel(context.Background())
		done := make(chan struct{})
		go func() { defer close(done); r.Run(ctx) }()
		p.nodes[node], p.stop[node] = r, func() { cancel(); <-done }
	}
	return p
}

// sends commits an event each 20 ms.
func (p *pair) sends(d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		p.sent++
		p.Send("orders", fmt.Sprint(p.sent))
	}
}

func (p *pair) emitter() fsm.EmitterInfo { return p.Bed.Emitter("orders", "out") }

func (p *pair) end() {
	for range 100 {
		if p.emitter().Pending == 0 {
			break
		}
		time.Sleep(time.Second)
	}
	p.stop["n1"]()
	p.stop["n2"]()
	require.Zero(p.t, p.emitter().Pending)
	require.Len(p.t, p.r.seen, p.sent)
}

func (p *pair) handOver(to string) {
	e := p.emitter()
	p.Commit(command.Handover{Items: []command.Assignment{moveOf(e, to)}})
}

// A live owner under load finishes and commits its attempts before it hands an emitter over. No event is sent twice,
// and the two nodes never send at once. Slow attempts are harmless if they end in time.
func TestAPlannedMoveRedeliversNothing(t *testing.T) {
	for _, takes := range []time.Duration{30 * time.Millisecond, 4 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			p := pairOf(t, takes, nil)
			p.sends(time.Second)

			for _, to := range []string{"n2", "n1", "n2", "n1"} {
				p.handOver(to)
				p.sends(12 * time.Second)
				require.Equal(t, to, p.emitter().Owner)
				require.Empty(t, p.emitter().NextOwner)
			}
			p.end()

			require.Zero(t, p.r.duplicates())
			require.False(t, p.r.both, "both sent at once")
			require.NotZero(t, p.r.by["n1"])
			require.NotZero(t, p.r.by["n2"])
		})
	}
}

// This is the control: without a handover, the receiver does notice the same move.
func TestAMoveWithoutAHandoverIsSeenByTheReceiver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := pairOf(t, time.Second, nil)
		p.sends(1500 * time.Millisecond)
		p.Own(p.emitter(), "n2")
		p.sends(time.Second)
		p.end()
		require.NotZero(t, p.r.duplicates())
	})
}

// A destination that never responds delays a move for a bounded time. Then the attempts are cut off and retried.
func TestAPlannedMoveWaitsForABoundedTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := pairOf(t, time.Hour, nil)
		p.sends(time.Second)

		p.r.mu.Lock()
		p.r.takes = 0 // from now on
		p.r.mu.Unlock()

		p.handOver("n2")
		began := time.Now()
		for p.emitter().Owner != "n2" {
			time.Sleep(100 * time.Millisecond)
		}
		require.Less(t, time.Since(began), handoverLimit, "before the leader would")

		p.end()
		require.NotZero(t, p.r.duplicates())
	})
}

// A paused emitter has nothing in flight, and goes at once.
func TestAPausedEmitterIsHandedOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := pairOf(t, time.Second, nil)
		e := p.emitter()
		p.Commit(command.EmitterPause{EmitterRef: e.EmitterRef, Paused: true})
		waitIdle()
		p.handOver("n2")
		waitIdle()
		require.Equal(t, "n2", p.emitter().Owner)
		p.end()
	})
}

// A stopping node hands its emitters over after its attempts have ended, and redelivers nothing.
func TestStoppingNodeHandsOverItsEmitters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := pairOf(t, time.Second, func(d *Deps) {
			d.NextOwners = func() []string { return map[string][]string{"n1": {"n2"}}[d.NodeID] }
		})
		p.sends(3 * time.Second)

		began := time.Now()
		p.stop["n1"]()
		require.Less(t, time.Since(began), 2*time.Second)
		require.Equal(t, "n2", p.emitter().Owner)

		p.sends(time.Second)
		p.end()
		require.Zero(t, p.r.duplicates())
	})
}

// If the node stops during a handover, that emitter gets no more time than the others.
func TestStoppingNodeShortensRunningHandovers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := pairOf(t, time.Hour, nil)
		p.sends(time.Second)
		p.handOver("n2")
		time.Sleep(time.Second)
		began := time.Now()
		p.stop["n1"]()
		require.Less(t, time.Since(began), 2500*time.Millisecond, "the grace of a stop")
		require.NoError(t, p.nodes["n1"].Flushed(), "attempts that were cut off do not fail the drain")
		p.stop["n2"]()
	})
}

// All nodes stop at once, so no node takes the emitters. The node commits all known outcomes, and stops in bounded
// time.
func TestNodeWithoutAnHeirStopsInTime(t *testing.T) {
	const leave = 250 * time.Millisecond

	synctest.Test(t, func(t *testing.T) {
		var quorumLost atomic.Bool
		p := pairOf(t, 10*time.Millisecond, func(d *Deps) {
			if d.NodeID == "n1" { // before anything runs
				d.Cluster.(*testbed.Bed).BeforePropose = func(ctx context.Context, _ []byte) error {
					if !quorumLost.Load() {
						return nil
					}
					<-ctx.Done()
					return ctx.Err()
				}
			}
			d.Leave = leave
			d.NextOwners = func() []string { return []string{"n9"} }
		})

		p.sends(time.Second)
		time.Sleep(time.Second)
		quorumLost.Store(true)

		r := p.nodes["n1"]
		began := time.Now()
		go p.stop["n1"]()
		<-r.AtRest()
		require.Less(t, time.Since(began), 50*time.Millisecond)
		require.NoError(t, r.Flushed())

		// Without a quorum the handover cannot be committed, so the stop takes all the time that it is allowed.
		p.stop["n1"]()
		require.Equal(t, leave, time.Since(began).Round(50*time.Millisecond))
		p.stop["n2"]()
	})
}

func TestStoppingNodeSpreadsItsEmittersEvenly(t *testing.T) {
	ref := func(i uint64) delivery.EmitterRef { return delivery.EmitterRef{EmitterIndex: i} }
	all := []fsm.Ownership{
		{Ref: ref(1), Owner: "n1", Epoch: 4}, {Ref: ref(2), Owner: "n1"}, {Ref: ref(3), Owner: "n2"}, {Ref: ref(4), Owner: "n1", NextOwner: "n3"},
		{Ref: ref(5), Owner: "n1", NextOwner: "n9"}, {Ref: ref(6), Owner: "n1"},
	}
	to := func(items []command.Assignment) (out []string) {
		for _, a := range items {
			out = append(out, fmt.Sprintf("%d to %s if %d", a.EmitterIndex, a.Node, a.IfEpoch))
		}
		return out
	}

	require.Equal(t, []string{"1 to n2 if 4", "2 to n3 if 0", "4 to n3 if 0", "5 to n2 if 0"}, to(distribute(all, "n1", []string{"n2", "n3"}, map[delivery.EmitterRef]bool{{EmitterIndex: 6}: true})),
		"evenly, to its heir if that takes it, and what could not say all it knows stays")
}

func placerOf(b *testbed.Bed, nodes *[]Node) *Placer {
	return &Placer{Machine: b.Machine, Cluster: b, Members: func() ([]Node, bool) { return *nodes, true }, Logger: quiet}
}

// The leader balances load by handovers, but only after it was uneven for a while. A live owner that does not hand over
// eventually loses the emitter.
func TestALeaderAsksALivingOwnerToHandOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := testbed.New(t)
		b.Put(orders(stdout("a"), stdout("b")))
		for _, name := range []string{"a", "b"} {
			b.Own(b.Emitter("orders", name), "n1")
		}
		all := proposed(b, nil)
		nodes := []Node{{ID: "n1", Live: true, Eligible: true}, {ID: "n2", Live: true, Eligible: true}}
		p := placerOf(b, &nodes)

		run(t, p.Run, rebalanceDelay-200*time.Millisecond)
		require.Empty(t, *all)

		run(t, p.Run, time.Second)
		require.Len(t, *all, 1, "asked once")
		require.IsType(t, command.Handover{}, (*all)[0])
		e := b.Emitter("orders", "b")
		require.Equal(t, "n1", e.Owner)
		require.Equal(t, "n2", e.NextOwner)

		// No owner is running, so the request is ignored until the leader moves the emitter itself.
		run(t, p.Run, handoverLimit-2*time.Second)
		require.Equal(t, "n1", b.Emitter("orders", "b").Owner)
		run(t, p.Run, 2*time.Second)
		require.Equal(t, "n2", b.Emitter("orders", "b").Owner)
		require.Empty(t, b.Emitter("orders", "b").NextOwner)
	})
}

func TestANodeThatLeavesIsVacatedAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := pairOf(t, time.Second, nil)
		p.sends(3 * time.Second)
		nodes := []Node{{ID: "n1", Live: true}, {ID: "n2", Live: true, Eligible: true}}
		run(t, placerOf(p.Bed, &nodes).Run, 2*time.Second)
		require.Equal(t, "n2", p.emitter().Owner)
		p.end()
		require.Zero(t, p.r.duplicates())
	})
}

func TestVacateWaitsUntilANodeHasNothingLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := pairOf(t, time.Second, nil)
		p.sends(3 * time.Second)
		placer := placerOf(p.Bed, nil)
		placer.Vacate(context.Background(), "n1", []string{"n2"})
		require.Equal(t, "n2", p.emitter().Owner)
		p.sends(time.Second)
		p.end()
		require.Zero(t, p.r.duplicates())

		b := testbed.New(t) // its node does not run
		b.Put(orders(stdout("out")))
		owned(b)
		began := time.Now()
		ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
		defer cancel()
		placerOf(b, nil).Vacate(ctx, "n1", []string{"n2"})
		require.Equal(t, 3*time.Second, time.Since(began))
		b.BeforePropose = func(context.Context, []byte) error { return errors.New("no leader") }
		placerOf(b, nil).Vacate(context.Background(), "n1", []string{"n2"})
		require.Equal(t, 3*time.Second, time.Since(began), "Vacate does not wait if it cannot propose the handover")
	})
}

// onMessage calls do at the first record with the message.
type onMessage struct {
	slog.Handler
	message string
	do      func()
	done    *atomic.Bool
}

func (h onMessage) Enabled(context.Context, slog.Level) bool { return true }

func (h onMessage) Handle(_ context.Context, rec slog.Record) error {
	if rec.Message == h.message && !h.done.Swap(true) {
		h.do()
	}
	return nil
}

// A handover may be applied at any point while the node reads the state, even after it decided to run the emitter.
func TestNoEmitterIsGivenAwayWhileItRuns(t *testing.T) {
	bubble(t, func(t *testing.T, b *testbed.Bed) {
		e := owned(b)
		r := &runs{stopping: 5 * time.Second}
		var at []string // the runs at the time of the handover
		b.BeforePropose = func(context.Context, []byte) error {
			at = append(at, r.text())
			return nil
		}

		// The log message is a hook for committing the handover just after the decision to run the emitter.
		deps := depsOf(b)
		deps.Logger = slog.New(onMessage{
			Handler: slog.DiscardHandler,
			message: "starting emitter on this node",
			done:    &atomic.Bool{},
			do: func() {
				b.Commit(command.Handover{Items: []command.Assignment{moveOf(e, "n2")}})
			},
		})

		runners := New(deps)
		runners.run = r.run
		run(t, runners.Run, 20*time.Second)

		require.Equal(t, "n2", b.Emitter("orders", "out").Owner)
		require.Equal(t, []string{"+out/1 -out/1"}, at)
	})
}

// The heir disappears while the live owner finishes its attempts. The emitter stays, and nothing is redelivered.
func TestOwnerKeepsItsEpochIfItsHeirIsGone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := pairOf(t, 4*time.Second, nil)
		p.sends(6 * time.Second)
		before := p.emitter()

		p.handOver("n2")
		p.sends(time.Second)
		require.Equal(t, "n2", p.emitter().NextOwner, "the owner is still finishing its attempts in flight")

		nodes := []Node{{ID: "n1", Live: true, Eligible: true}, {ID: "n2"}}
		run(t, placerOf(p.Bed, &nodes).Run, time.Second)
		now := p.emitter()
		require.Equal(t, "n1", now.Owner)
		require.Empty(t, now.NextOwner)
		require.Equal(t, before.Epoch, now.Epoch)

		p.sends(10 * time.Second)
		p.end()
		require.Equal(t, before.Epoch, p.emitter().Epoch)
		require.Zero(t, p.r.duplicates())
		require.Zero(t, p.r.by["n2"])
	})
}

// An assignment to the heir may be in flight when the handover is cancelled. The emitter must then not restart in the
// epoch that the assignment ends.
func TestAHandoverThatIsTakenBackTooLateStartsNothingInTheOldEpoch(t *testing.T) {
	const (
		assignmentDelay = 3 * time.Second

		// In the record of runs, "+out/1" means that the emitter "out" started in epoch 1, and "-out/1" that it stopped.
		stopped   = "+out/1 -out/1"
		restarted = stopped + " +out/2"
	)

	for name, assignmentErr := range map[string]error{"the assignment arrives": nil, "it does not": errors.New("no leader")} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, b *testbed.Bed) {
				e := owned(b) // by n1, the node under test
				r := &runs{}
				_, stop := started(b, r)

				// Hold up n1's first proposal, which will be the assignment to n2.
				first := true
				b.BeforePropose = func(context.Context, []byte) error {
					if !first {
						return nil
					}
					first = false
					time.Sleep(assignmentDelay)
					return assignmentErr
				}

				// Start a handover to n2, and take it back while the assignment is in flight.
				b.Commit(command.Handover{Items: []command.Assignment{moveOf(e, "n2")}})
				time.Sleep(assignmentDelay / 3)
				b.Commit(command.Handover{Items: []command.Assignment{moveOf(e, "n1")}})
				require.Empty(t, b.Emitter("orders", "out").NextOwner)

				// The assignment may still arrive, so the emitter stays stopped.
				time.Sleep(assignmentDelay / 3)
				require.Equal(t, stopped, r.text())

				// Once the outcome is known, the emitter either belongs to n2, or runs on n1 in a new epoch.
				time.Sleep(assignmentDelay + 2*time.Second)
				if assignmentErr == nil {
					require.Equal(t, "n2", b.Emitter("orders", "out").Owner)
					require.Equal(t, stopped, r.text())
				} else {
					require.Equal(t, "n1", b.Emitter("orders", "out").Owner)
					require.Equal(t, restarted, r.text(), "the owner runs the emitter again")
				}

				stop()
			})
		})
	}
}

// A vacated owner's load falls while it finishes its attempts. The leader must not assign it emitters for that reason.
func TestANodeThatIsVacatedGetsNothingMeanwhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := testbed.New(t)
		b.Put(orders(stdout("a"), stdout("b"), stdout("c")))
		for name, node := range map[string]string{"a": "n1", "b": "n2", "c": "n2"} {
			b.Own(b.Emitter("orders", name), node)
		}
		nodes := []Node{{ID: "n1", Live: true, Eligible: true}, {ID: "n2", Live: true, Eligible: true}}
		p := placerOf(b, &nodes)

		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		var vacate sync.WaitGroup
		vacate.Go(func() { p.Vacate(ctx, "n1", []string{"n2"}) })
		run(t, p.Run, 8*time.Second)

		for _, name := range []string{"b", "c"} {
			require.Empty(t, b.Emitter("orders", name).NextOwner, name)
		}
		vacate.Wait()
	})
}

func moveOf(e fsm.EmitterInfo, node string) command.Assignment {
	return command.Assignment{EmitterRef: e.EmitterRef, Node: node, IfEpoch: e.Epoch}
}

// The node's lease covers all its emitters. It says nothing about an emitter that has moved meanwhile.
func TestAFormerOwnerDoesNotSendWhatItAnnouncedInItsEpoch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := pairOf(t, time.Millisecond, nil)
		c := orders(stdout("out"))
		c.Semantics = spec.AtMostOnce
		p.Put(c)
		waitIdle()

		p.AfterPropose = func([]byte) error { // the response to the announcement comes late
			time.Sleep(time.Second)
			return nil
		}

		p.Send("orders", "late")
		waitIdle()

		p.Own(p.emitter(), "n2")
		time.Sleep(time.Minute)
		p.stop["n1"]()
		p.stop["n2"]()

		require.Zero(t, p.emitter().Pending, "the new owner counts the event as lost")
		require.Empty(t, p.r.by)
	})
}
