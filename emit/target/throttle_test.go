package target

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit/sink"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// emitter has four slots, and a backoff from 1 s to 1 m without jitter.
func emitter() spec.Emitter {
	return spec.Emitter{Name: "em", Concurrency: 4, Retry: spec.Retry{Backoff: spec.Backoff{Min: spec.Duration(time.Second), Max: spec.Duration(time.Minute)}}}
}

func admit(g *Target, kind Kind) Permit {
	p, _ := g.Admit(time.Now(), Request{Kind: kind})
	return p
}

// try passes a response to the throttle, if the throttle admits the attempt.
func try(g *Target, kind Kind, res sink.Result) bool {
	p := admit(g, kind)
	if p.Granted() {
		p.End(time.Now(), Sent{res, Responded})
	}
	return p.Granted()
}

func TestTheBreakerOpensProbesAndRampsUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := emitter()
		e.Concurrency = 8
		g := New(nil, nil, Config{Emitter: e, Seed: 1})
		down, up := sink.Result{Class: delivery.ClassTransient}, sink.Result{OK: true}
		for n := range newFailures {
			require.Equal(t, n >= resendFailures, g.Status().Open)
			require.True(t, try(g, First, down))
		}
		require.True(t, g.Status().Open)
		require.False(t, g.Status().Healthy(time.Now()))
		require.False(t, try(g, First, down), "nothing is admitted before the probe")
		var waits []time.Duration
		last := time.Now()
		for range 8 {
			for !try(g, First, down) {
				time.Sleep(100 * time.Millisecond)
			}
			waits = append(waits, time.Since(last))
			last = time.Now()
		}
		for i := 1; i < len(waits); i++ {
			require.GreaterOrEqual(t, waits[i]+200*time.Millisecond, waits[i-1], "probes are further and further apart: %v", waits)
		}
		require.InDelta(t, probeMax.Seconds(), waits[7].Seconds(), 0.5)

		time.Sleep(probeMax)
		retry := admit(g, Retry)
		require.True(t, retry.Granted())
		require.False(t, admit(g, Retry).Granted(), "one retry probes at a time")
		require.True(t, try(g, First, up), "one first attempt is admitted beside the probe")
		require.False(t, g.Status().Open)
		require.Equal(t, 2, g.Status().Limit, "the backlog is not released at once")
		retry.End(time.Now(), Sent{up, Responded})
		for range 8 {
			try(g, First, up)
		}
		require.True(t, g.Status().Healthy(time.Now()))
		for range 100 {
			require.True(t, try(g, First, sink.Result{Class: delivery.ClassPermanent, Status: 400}), "a rejection is a response")
		}
	})
}

func TestFailedRepeatsNeverStopNewEvents(t *testing.T) {
	for _, kind := range []Kind{Retry, Urgent, Scheduled, Manual, Job} {
		synctest.Test(t, func(t *testing.T) {
			g := New(nil, nil, Config{Emitter: emitter()})
			for range 10 * newFailures {
				try(g, kind, sink.Result{Class: delivery.ClassTransient})
				time.Sleep(time.Second)
			}
			require.True(t, g.Status().Open)
			for range emitter().Concurrency {
				require.True(t, admit(g, First).Granted(), "kind %d", kind)
			}
		})
	}
}

func TestRetriesAndReplaysTogetherLeaveSlotsForNewEvents(t *testing.T) {
	g := New(nil, nil, Config{Emitter: emitter()})
	for _, kind := range []Kind{Retry, Job, Scheduled} {
		require.True(t, admit(g, kind).Granted())
	}
	require.False(t, admit(g, Retry).Granted())
	require.True(t, admit(g, First).Granted())
}

func TestAttemptsThatHangBesideASuccessAreNoOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := emitter()
		e.Concurrency = 100
		g := New(nil, nil, Config{Emitter: e})
		var hanging []Permit
		for range 99 {
			hanging = append(hanging, admit(g, First))
		}
		time.Sleep(time.Second)
		require.True(t, try(g, First, sink.Result{OK: true}))
		time.Sleep(14 * time.Second)
		for _, p := range hanging {
			p.End(time.Now(), Sent{sink.Result{Class: delivery.ClassTransient}, Responded})
		}
		require.False(t, g.Status().Open)
		require.Zero(t, g.Status().FailingSince)
	})
}

func TestAnOutageLosesFewEventsOfAnAtMostOnceChannel(t *testing.T) {
	g, lost := New(nil, nil, Config{Emitter: emitter()}), 0
	for try(g, Only, sink.Result{Class: delivery.ClassTransient}) {
		lost++
	}
	require.Equal(t, 8, lost)
}

// On a quiet channel the next event may be far off, and the alert would keep firing.
func TestDeliveredManualReplayClosesTheBreaker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := New(nil, nil, Config{Emitter: emitter(), Seed: 1})
		down := sink.Result{Class: delivery.ClassTransient, Reason: "connection refused"}
		for range newFailures {
			require.True(t, try(g, First, down))
		}
		require.True(t, g.Status().Open)
		try(g, Manual, down)
		require.True(t, g.Status().Open)
		try(g, Manual, sink.Result{OK: true, Status: 200})
		require.False(t, g.Status().Open)
		require.Equal(t, 2, g.Status().Limit, "the backlog is not released at once")
	})
}

func TestReplaysAndTheRunTakeTurnsUnderARateLimit(t *testing.T) {
	for runAsks, want := range map[bool][2]int{true: {5, 5}, false: {10, 0}} {
		g, start := New(nil, nil, Config{Seed: 1}), time.Now()
		g.throttle.interval = time.Second
		var got [2]int
		for now := start; now.Sub(start) < 9500*time.Millisecond; now = now.Add(time.Millisecond) {
			if p, _ := g.Admit(now, Request{Kind: Job}); p.Granted() { // one of a job's many senders usually asks first
				got[0]++
			}
			if !runAsks {
				continue
			}
			if p, _ := g.Admit(now, Request{Kind: First}); p.Granted() {
				got[1]++
			}
		}
		require.Equal(t, want, got, "the turns of replays and of the Run")
	}
}

func TestOneSlowErrorResponseDoesNotCountAsHanging(t *testing.T) {
	g := New(nil, nil, Config{Emitter: emitter()})
	for _, want := range []Hanging{HangsRarely, HangsSometimes, HangsAlways} {
		admit(g, First).End(time.Now().Add(2*time.Second), Sent{sink.Result{Class: delivery.ClassTransient, Status: 500}, Responded})
		require.Equal(t, want, g.Hanging())
	}
}
