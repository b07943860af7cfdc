package e2e

import (
	"context"
	"net/http"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/time/rate"

	"penstock/internal/testkit/systems"
)

const tenants = 20 // each has one order key

// deliverBacklog starts a cluster, and sends all events to one emitter for each path. The gateway takes delay to
// respond, and rejects with Retry-After: 5.
func deliverBacklog(t *testing.T, events int, delay time.Duration, admits map[string]func(id int) bool) *gateway {
	web := startSlowGateway(t, delay, 5*time.Second, func(path string, id int) int {
		if admits[path](id) {
			return http.StatusOK
		}
		return http.StatusTooManyRequests
	})
	var emitters []string
	for path := range admits {
		emitters = append(emitters, webhookEmitter(path[1:], web.URL+path, ""))
	}
	c := startGroup(t, options{Size: 3}).client()
	putOrderedChannel(t, c, "", emitters...)
	forEachEmitter := func(act func(ctx context.Context, channel, emitter, reason string) error) {
		for path := range admits {
			require.NoError(t, act(t.Context(), "orders", path[1:], "backlog"))
		}
	}
	forEachEmitter(c.PauseEmitter)
	const perSend = 500
	for first := 0; first < events; first += perSend {
		sendByID(t, c, "orders", eventsWithKeys(first, min(perSend, events-first), tenants))
	}
	forEachEmitter(c.ResumeEmitter)
	return web
}

// awaitAccepted waits until path has accepted n events in the order of their keys. It returns the time from the
// first to the last, and the rejected requests.
func (g *gateway) awaitAccepted(t *testing.T, path string, n int) (took time.Duration, rejected []gatewayRequest) {
	t.Helper()
	for got, gotAt := 0, time.Now(); got < n; {
		time.Sleep(time.Second)
		if more := g.requireKeyOrder(t, path, tenants); more > got {
			got, gotAt = more, time.Now()
		}
		require.Less(t, time.Since(gotAt), time.Minute, "%s stopped at %d of %d events", path, got, n)
	}
	accepted := g.responded(path, http.StatusOK)
	return accepted[len(accepted)-1].at.Sub(accepted[0].at), g.responded(path, http.StatusTooManyRequests)
}

// Both emitters run at the same time, so that a busy machine slows them alike.
func TestRateLimitOfOneTenantDoesNotSlowTheOthers(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	const limited = 7
	full, events := os.Getenv("PENSTOCK_FULL") == "1", 1000
	if full {
		events = 10_000
	}

	web := deliverBacklog(t, events, 100*time.Millisecond, map[string]func(int) bool{
		"/healthy": func(int) bool { return true },
		"/limited": func(id int) bool { return id%tenants != limited },
	})

	healthy, _ := web.awaitAccepted(t, "/healthy", events)
	took, rejected := web.awaitAccepted(t, "/limited", events-events/tenants)
	ratio := took.Seconds() / healthy.Seconds()
	t.Logf("%.2f times the %s of a healthy destination; %d responses were 429", ratio, healthy, len(rejected))

	require.NotEmpty(t, rejected)
	require.False(t, slices.ContainsFunc(rejected, func(q gatewayRequest) bool { return q.id != limited }), "its later events wait")
	if full {
		require.Less(t, ratio, 1.2)
	}
}

// With PENSTOCK_FULL=1 this takes almost six minutes. The figures include the search for the limit.
func TestRateLimitOfADestinationIsUsedWithFewRejections(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	const limit = 50
	full, events := os.Getenv("PENSTOCK_FULL") == "1", 10*limit
	if full {
		events = 330 * limit
	}

	bucket, perSecond := rate.NewLimiter(limit, limit), map[int64]int{}
	admits := map[string]func(int) bool{
		"/token-bucket": func(int) bool { return bucket.Allow() },
		"/fixed-window": func(int) bool {
			second := time.Now().Unix()
			perSecond[second]++
			return perSecond[second] <= limit
		},
	}

	web := deliverBacklog(t, events, 2*time.Millisecond, admits)
	for path := range admits {
		t.Run(path[1:], func(t *testing.T) {
			took, rejected := web.awaitAccepted(t, path, events)
			used, share := float64(events)/took.Seconds()/limit, float64(len(rejected))/float64(events+len(rejected))
			t.Logf("%.1f %% of the limit used, %.2f %% of the responses were 429", 100*used, 100*share)
			if full {
				require.Greater(t, used, 0.95)
				require.Less(t, share, 0.02)
			}
		})
	}
}
