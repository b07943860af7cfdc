package clients

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/systems"
)

func meetsDeadlines(t *testing.T, language string) {
	d, s, g := gated(t, language, command{}, func(c *call) {
		c.store()
		<-c.request.Context().Done()
	})
	d.expect(d.enqueue(command{ID: "queued", TimeoutMS: 30}), notCommitted)
	g.open()
	d.expect(0, committed)
	for timeout := 100; ; timeout *= 2 { // on a busy machine, the deadline can pass before the request begins
		n := d.enqueue(command{ID: "under way", TimeoutMS: timeout})
		if d.outcome(n).Outcome == unknown {
			break
		}
		d.expect(n, notCommitted)
		s.requireStored("plug")
	}
	require.Empty(t, d.do(command{Op: "close"}).Error, "close does not wait for a request whose events have their outcomes")
	_, stored := s.seen()
	require.NotContains(t, stored, "queued")
}

func cancels(t *testing.T, language string) {
	d, s, g := gated(t, language, command{}, (*call).commit)
	d.do(command{Op: "cancel"})
	n := d.enqueue(command{ID: "cancelled", Cancellable: true})
	d.do(command{Op: "cancel"})
	d.expect(n, notCommitted)
	if language != "python" && language != "asyncio" { // there, a cancelled future has no outcome of its own
		d.expect(0, unknown)
	}
	g.open()
	d.expect(d.enqueue(command{ID: "later"}), committed)
	s.requireStored("plug", "later")
}

func blocks(t *testing.T, language string) {
	for _, bound := range []command{{MaxEvents: 3}, {MaxBytes: 25_000}} {
		d, s, g := gated(t, language, bound, (*call).commit)
		d.enqueueMany("a", 2, command{Pad: 10_000})
		began := time.Now()
		n := d.enqueue(command{Pad: 10_000, TimeoutMS: 100})
		require.GreaterOrEqual(t, time.Since(began), 90*time.Millisecond)
		d.expect(n, notCommitted)
		require.NoError(t, d.tell(d.event(command{ID: "blocked", Pad: 10_000})))
		g.open()
		d.expect(n+1, committed)
		s.requireStored("plug", "a0", "a1", "blocked")
		if bound.MaxBytes > 0 {
			require.Contains(t, d.expect(d.enqueue(command{Pad: 30_000}), notCommitted).Error, "25000")
		}
	}
}

func flushes(t *testing.T, language string) {
	d, s, g := gated(t, language, command{}, (*call).commit)
	ids := d.enqueueMany("a", 20, command{})
	require.NoError(t, d.tell(command{Op: "close"}))
	g.open()
	require.Empty(t, d.do(command{Op: "close"}).Error)
	s.requireStored(append([]string{"plug"}, ids...)...)
	d.expectRest(0, committed)
	require.Contains(t, d.expect(d.enqueue(command{}), notCommitted).Error, "closed")
}

func abandons(t *testing.T, language string) {
	d, _, _ := gated(t, language, command{}, (*call).commit)
	d.enqueue(command{})
	require.Contains(t, d.do(command{Op: "close", TimeoutMS: 30}).Error, "2 events")
	d.expect(0, unknown)
	d.expect(1, notCommitted)

	s := newScripted(t, 1, func(c *call) {
		c.reject(apitype.Problem{Status: 429, Type: apitype.KindOverloaded, RetryAfterSeconds: 30})
	})
	d = open(t, language, command{Addresses: s.addresses})
	d.enqueue(command{})
	d.until("a retry", func() bool { return d.retries > 0 })
	require.Contains(t, d.do(command{Op: "close", TimeoutMS: 30}).Error, "1 event")
	require.Contains(t, d.expect(0, notCommitted).Error, "429 overloaded", "the error says what held the event up")
}

// The node is overloaded for a while, and takes 256 MiB in all. The producer may hold 4 MiB.
func TestOverloadSlowsTheCallerAndMemoryStaysFlat(t *testing.T) {
	systems.Only(t)
	inParallel(t, func(t *testing.T, language string) {
		const warm, size = 1024, 32 << 10
		var rejections atomic.Int64
		s := newScripted(t, 1, func(c *call) {
			if c.ids[0] == "b0" && rejections.Add(1) <= 3 {
				c.reject(apitype.Problem{Status: 429, Type: apitype.KindOverloaded})
				return
			}
			c.commit()
		})
		d := open(t, language, command{Addresses: s.addresses, MaxBytes: 4 << 20})

		d.enqueueMany("a", warm, command{Pad: size})
		d.expectRest(0, committed)
		before := d.liveMiB()

		d.enqueueMany("b", 7*warm, command{Pad: size})
		_, stored := s.seen()
		require.GreaterOrEqual(t, len(stored), d.events-4<<20/size, "the caller is ahead by no more than the bound")

		d.expectRest(warm, committed)
		after := d.liveMiB()
		t.Logf("live memory: %d MiB after 32 MiB of events, %d MiB after 256 MiB", before, after)
		require.Less(t, after, before+16)
	}, allLanguages...)
}
