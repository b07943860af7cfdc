package node

import (
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
)

// perMinuteLimit accepts that many requests in each clock minute, and asks the others to wait for the next minute.
func perMinuteLimit(limit int) http.HandlerFunc {
	var (
		mu     sync.Mutex
		minute time.Time
		used   int
	)
	return func(w http.ResponseWriter, _ *http.Request) {
		mu.Lock()
		defer mu.Unlock()

		now := time.Now()
		if current := now.Truncate(time.Minute); !current.Equal(minute) {
			minute, used = current, 0
		}
		if used++; used > limit {
			w.Header().Set("Retry-After", strconv.Itoa(60-now.Second()))
			w.WriteHeader(http.StatusTooManyRequests)
		}
	}
}

func TestAlertForAPerMinuteRateLimitFiresOnce(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	critical := regexp.MustCompile(`(?m)^penstock_finding\{channel="orders",emitter="billing",.*problem="delivery",severity="critical"`)

	withPilot(t, 1, nil, func(t *testing.T, p *pilot) {
		// The shop sends 200 events a minute. A limit close to that makes the backlog shrink in part of each minute.
		p.change(func(w *world) { w.billing = perMinuteLimit(135) })

		var firing []bool
		scrapeFor := func(d time.Duration) {
			for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(15 * time.Second) {
				firing = slices.Compact(append(firing, critical.MatchString(p.must("GET /metrics", ""))))
			}
		}

		scrapeFor(20 * time.Minute)
		require.Equal(t, []bool{false, true}, firing)

		p.change(func(w *world) { w.billing = nil })
		scrapeFor(10 * time.Minute)
		require.Equal(t, []bool{false, true, false}, firing)
	})
}
