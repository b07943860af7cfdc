package owner

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit"
	"penstock/emit/factory"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/loop"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
)

// response is how the destination treats the attempts from one node.
type response struct {
	emit.Result
	takes time.Duration
}

var (
	accepts     = response{Result: emit.Result{OK: true}}
	refuses     = response{Result: emit.Result{Class: delivery.ClassTransient, Reason: "connection refused"}}
	drops       = response{Result: emit.Result{Class: delivery.ClassTransient, Reason: "i/o timeout"}, takes: 10 * time.Second}
	stalls      = response{Result: emit.Result{Class: delivery.ClassTransient, Stalled: true}, takes: 15 * time.Second}
	forbids     = response{Result: emit.Result{Class: delivery.ClassAuth, Status: 403, Reason: "403 Forbidden"}}
	unavailable = response{Result: emit.Result{Class: delivery.ClassTransient, Status: 503}}
)

var threeNodes = []string{"n1", "n2", "n3"}

// fleet is a leader and three nodes with real runners. The channels c0, c1 and so on have one webhook each, and begin on
// n1, n2 and n3 in turn.
type fleet struct {
	*testbed.Bed
	placer  *Placer
	runners map[string]*Runners
	peers   map[string]*testbed.Bed // each holds only the handlers of one node

	responses sync.Map // by node
	noSink    sync.Map // the nodes that can't open a sink
}

func withFleet(t *testing.T, channels int, test func(*testing.T, *fleet)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fleet{Bed: testbed.New(t), runners: map[string]*Runners{}, peers: map[string]*testbed.Bed{}}
		offset := time.Until(f.Now())
		f.Clock = func() time.Time { return time.Now().Add(offset) }
		f.respond(accepts, threeNodes...)

		for i := range channels {
			c := orders(spec.Emitter{Name: "out", Kind: spec.KindWebhook, Webhook: &spec.Webhook{URL: "https://example.com"}})
			c.Name = fmt.Sprint("c", i)
			f.Put(c)
			f.Own(f.Emitter(c.Name, "out"), threeNodes[i%3])
		}

		var running sync.WaitGroup
		t.Cleanup(running.Wait)
		for _, node := range threeNodes {
			r := f.addNode(t, node)
			running.Go(func() { r.Run(t.Context()) })
		}

		f.placer = placerOf(f.Bed, new(live(threeNodes...)))
		f.placer.Peers = f
		running.Go(func() { f.placer.Run(t.Context()) })

		time.Sleep(time.Second)
		test(t, f)
	})
}

func (f *fleet) addNode(t *testing.T, node string) *Runners {
	deps := depsOf(f.Bed)
	deps.NodeID = node
	r := New(deps)
	r.newSink = func(spec.Emitter, factory.Deps) (emit.Sink, error) {
		if _, broken := f.noSink.Load(node); broken {
			return nil, errors.New("no sink")
		}
		return fleetSink{f, node}, nil
	}

	f.runners[node] = r
	f.peers[node] = testbed.New(t)
	r.Serve(f.peers[node])
	return r
}

func (f *fleet) Call(ctx context.Context, node, method string, body []byte) ([]byte, error) {
	return f.peers[node].Call(ctx, "n1", method, body)
}

func (f *fleet) respond(r response, nodes ...string) {
	for _, node := range nodes {
		f.responses.Store(node, r)
	}
}

// sendFor sends one event a second to c0.
func (f *fleet) sendFor(d time.Duration) {
	for range d / time.Second {
		f.Send("c0", fmt.Sprint(time.Now().Unix()))
		time.Sleep(time.Second)
	}
}

func (f *fleet) first() fsm.EmitterInfo { return f.Emitter("c0", "out") }

func (f *fleet) moves() (n int) {
	for _, e := range f.Machine.Ownerships() {
		n += int(e.Epoch) - 1
	}
	return n
}

type fleetSink struct {
	fleet *fleet
	node  string
}

func (fleetSink) Close() error { return nil }

func (s fleetSink) Deliver(ctx context.Context, _ *emit.Batch) emit.Result {
	stored, _ := s.fleet.responses.Load(s.node)
	r := stored.(response)
	loop.Sleep(ctx, r.takes)
	return r.Result
}

func TestAnEmitterThatFailsFromOneNodeDeliversFromAnotherWithinAMinute(t *testing.T) {
	for _, fault := range []response{refuses, drops, forbids} {
		for _, traffic := range []time.Duration{time.Second, 55 * time.Second} {
			t.Run(fmt.Sprintf("%s, events for %v", fault.Reason, traffic), func(t *testing.T) {
				withFleet(t, 3, func(t *testing.T, f *fleet) {
					f.respond(fault, "n1")
					f.sendFor(traffic)
					time.Sleep(time.Minute - traffic)

					require.Zero(t, f.first().Pending)
					want := Relocated{Ref: f.first().EmitterRef, FailedFrom: []string{"n1"}, WorksFrom: "n2", Reason: fault.Reason}
					require.Equal(t, []Relocated{want}, f.placer.Relocated())
				})
			})
		}
	}
}

func TestARelocationOutlastsItsWarningAndCausesNoOtherMove(t *testing.T) {
	withFleet(t, 3, func(t *testing.T, f *fleet) {
		f.respond(refuses, "n1")
		f.Send("c0", "a")
		time.Sleep(2 * reportFor)

		require.Empty(t, f.placer.Relocated())
		require.Equal(t, 1, f.moves())
	})
}

func TestARelocationPassesANodeThatCannotRunTheEmitter(t *testing.T) {
	withFleet(t, 3, func(t *testing.T, f *fleet) {
		f.respond(refuses, "n1")
		f.noSink.Store("n2", true)
		f.Send("c0", "a")
		time.Sleep(time.Minute)

		require.Zero(t, f.first().Pending)
	})
}

func TestAnEmitterStaysIfItsNodeIsProbablyNotToBlame(t *testing.T) {
	for name, c := range map[string]struct {
		fault response
		lasts time.Duration
	}{
		"a deployment refuses connections": {refuses, 20 * time.Second},
		"a deployment drops packets":       {drops, 20 * time.Second},
		"the destination returns errors":   {unavailable, 4 * time.Minute},
		"the destination is overloaded":    {stalls, 170 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			withFleet(t, 3, func(t *testing.T, f *fleet) {
				for range 2 {
					f.respond(c.fault, threeNodes...)
					f.sendFor(c.lasts)
					f.respond(accepts, threeNodes...)
					f.sendFor(30 * time.Second)
				}

				require.Zero(t, f.moves())
			})
		})
	}
}

func TestAnEmitterWhoseRequestsStallSpendsMinutesOnEachNode(t *testing.T) {
	withFleet(t, 3, func(t *testing.T, f *fleet) {
		f.respond(stalls, threeNodes...)
		f.sendFor(6 * time.Minute)
		require.Equal(t, 1, f.moves())
	})
}

func TestAnEmitterTriesEachNodeOnceAndThenWaitsTenMinutes(t *testing.T) {
	withFleet(t, 3, func(t *testing.T, f *fleet) {
		f.respond(refuses, threeNodes...)
		for i := range 3 {
			f.Send(fmt.Sprint("c", i), "a")
		}

		time.Sleep(time.Minute)
		require.Equal(t, 3*2, f.moves())
		retry, _ := f.Machine.Retry(f.first().EmitterRef, 1)
		require.LessOrEqual(t, int(retry.Attempts), 7, "the moves have not lengthened the backoff")

		time.Sleep(roundPause - time.Minute)
		require.Equal(t, 3*2, f.moves())
		time.Sleep(2 * time.Minute)
		require.Equal(t, 3*4, f.moves())

		f.respond(accepts, threeNodes...)
		time.Sleep(roundPause + time.Minute)
		require.Empty(t, f.placer.Relocated(), "no node is blamed")
		require.Equal(t, map[string]int{"n1": 1, "n2": 1, "n3": 1}, loads(new(Placer).placements(f.Machine.Ownerships())))
	})
}

func TestAnOutageKeepsItsAgeAcrossMoves(t *testing.T) {
	withFleet(t, 3, func(t *testing.T, f *fleet) {
		f.respond(refuses, threeNodes...)
		began := f.Now()
		f.Send("c0", "a")
		time.Sleep(3 * time.Minute)

		s, _ := f.runners["n3"].Status(t.Context(), f.first().EmitterRef)
		require.WithinDuration(t, began, s.FailingSince, time.Second)
		require.True(t, s.Down)
	})
}

func TestRelocationsAreLimitedForTheWholeCluster(t *testing.T) {
	const channels = 4 * movesPerSurvey
	withFleet(t, channels, func(t *testing.T, f *fleet) {
		f.respond(refuses, threeNodes...)
		for i := range channels {
			f.Send(fmt.Sprint("c", i), "a")
		}

		for range 30 {
			before := f.moves()
			time.Sleep(surveyInterval)
			require.LessOrEqual(t, f.moves()-before, movesPerSurvey)
		}
		require.Equal(t, 2*channels, f.moves())
	})
}

func TestRelocationIsOnlyForWebhooksAndPluginsThatRetry(t *testing.T) {
	for kind, want := range map[string]bool{
		spec.KindWebhook: true,
		spec.KindPlugin:  true,
		spec.KindFile:    false,
		spec.KindQueue:   false,
		spec.KindStdout:  false,
	} {
		e := fsm.EmitterInfo{Spec: spec.Emitter{Kind: kind}, Semantics: spec.AtLeastOnce}
		require.Equal(t, want, mayRelocate(&e), kind)

		e.Semantics = spec.AtMostOnce
		require.False(t, mayRelocate(&e), kind)
	}
}

func TestAFailoverAvoidsTheNodeFromWhichAnEmitterHasFailed(t *testing.T) {
	relocated := placement{Owner: "n2", Home: "n1", FailedFrom: []string{"n1"}}
	nodes := append(live("n1", "n3"), Node{ID: "n2", Silent: moveAfter})
	require.Equal(t, []move{{Node: "n3"}}, place([]placement{relocated}, nodes))
}

func TestALaterOutageTriesTheNodeOfAnEarlierFailureAgain(t *testing.T) {
	withFleet(t, 3, func(t *testing.T, f *fleet) {
		f.respond(refuses, "n1")
		f.sendFor(time.Second)
		time.Sleep(roundPause + time.Minute)
		require.Equal(t, "n2", f.first().Owner)

		f.respond(accepts, "n1")
		f.respond(refuses, "n2", "n3")
		f.sendFor(time.Minute)

		require.Equal(t, "n1", f.first().Owner)
	})
}

func TestARelocationWithoutAReportEnds(t *testing.T) {
	withFleet(t, 3, func(t *testing.T, f *fleet) {
		f.respond(refuses, "n1")
		f.respond(unavailable, "n2")
		f.sendFor(time.Second)
		time.Sleep(roundPause + time.Minute)

		f.respond(accepts, threeNodes...)
		f.sendFor(10 * time.Second)

		require.Empty(t, f.placer.Relocated(), "a success so much later says nothing about n1")
	})
}

func TestAnOutageDoesNotStrandAnEmitterOnANodeWithoutCredentials(t *testing.T) {
	withFleet(t, 3, func(t *testing.T, f *fleet) {
		f.respond(refuses, "n1", "n2")
		f.respond(forbids, "n3")
		f.sendFor(2 * time.Minute)

		require.Equal(t, "n2", f.first().Owner)
		require.Equal(t, 3, f.moves())
	})
}

func TestAnOutageDoesNotStrandAnEmitterOnANodeThatAnotherHasLeft(t *testing.T) {
	withFleet(t, 3, func(t *testing.T, f *fleet) {
		f.respond(refuses, "n3")
		f.Send("c2", "moves")
		time.Sleep(time.Minute)

		f.respond(refuses, threeNodes...)
		f.sendFor(2 * time.Minute)

		require.Equal(t, "n2", f.first().Owner)
	})
}
