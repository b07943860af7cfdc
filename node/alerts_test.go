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

	"penstock/client/apitype"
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

		// The alert rule bridges gaps of up to a minute.
		var firing []bool
		var lastSeen time.Time
		scrapeFor := func(d time.Duration) {
			for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(15 * time.Second) {
				if critical.MatchString(p.must("GET /metrics", "")) {
					lastSeen = time.Now()
				}
				firing = slices.Compact(append(firing, time.Since(lastSeen) < time.Minute))
			}
		}

		scrapeFor(20 * time.Minute)
		require.Equal(t, []bool{false, true}, firing)

		p.change(func(w *world) { w.billing = nil })
		scrapeFor(10 * time.Minute)
		require.Equal(t, []bool{false, true, false}, firing)
	})
}

// withFailingEmitter runs the test with the channel "quiet", whose destination responds with the given status.
func withFailingEmitter(t *testing.T, order string, status int, test func(t *testing.T, p *pilot)) {
	withPilot(t, 1, nil, func(t *testing.T, p *pilot) {
		p.change(func(w *world) { w.shopIsDown, w.githubIsDown = true, true })
		time.Sleep(10 * time.Second)

		billingResponds(status, "no")(p)
		p.must("PUT /v1/channels/quiet", `{"semantics":"at-least-once","order":"`+order+`","emitters":[
			{"name":"e","kind":"webhook","webhook":{"url":"https://billing.example:8443/","tls":{"ca":"${file:`+p.dir+`/secrets/ca.pem}"}}}]}`)
		test(t, p)
	})
}

func requireOnlyFinding(t *testing.T, p *pilot, kind, severity string) {
	t.Helper()
	findings := p.status().Findings
	require.Len(t, findings, 1, describeFindings(findings))
	require.Equal(t, kind, findings[0].Kind)
	require.Equal(t, severity, findings[0].Severity)
}

func TestDeliveryTroubleIsCriticalOnlyOnceEventsAreLate(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		kind, order string
		status      int
	}{
		{"destination-down", "none", 503},
		{"credentials-rejected", "none", 401},
		{"keys-parked", "total", 422},
	} {
		t.Run(c.kind, func(t *testing.T) {
			withFailingEmitter(t, c.order, c.status, func(t *testing.T, p *pilot) {
				for range 30 {
					p.must("POST /v1/channels/quiet/events", "{}")
				}

				time.Sleep(170 * time.Second)
				requireOnlyFinding(t, p, c.kind, apitype.Warning)

				time.Sleep(20 * time.Second)
				requireOnlyFinding(t, p, c.kind, apitype.Critical)
			})
		})
	}
}

func TestABurstOfRejectedEventsStaysCriticalLongEnoughToPage(t *testing.T) {
	t.Parallel()
	withFailingEmitter(t, "none", 422, func(t *testing.T, p *pilot) {
		for range 5 {
			p.must("POST /v1/channels/quiet/events", "{}")
		}

		time.Sleep(110 * time.Second)
		requireOnlyFinding(t, p, "dead-letters", apitype.Critical)

		time.Sleep(time.Minute)
		requireOnlyFinding(t, p, "dead-letters", apitype.Warning)
	})
}
