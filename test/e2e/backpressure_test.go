package e2e

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

// gateway is a destination that responds by path and event id. The ids are numbers.
type gateway struct {
	*httptest.Server
	mu       sync.Mutex
	requests map[string][]gatewayRequest // by path
}

type gatewayRequest struct {
	id, status int
	at         time.Time
}

const gatewayRetryAfter = 25 * time.Second

func startGateway(t *testing.T, status func(path string, id int) int) *gateway {
	return startSlowGateway(t, 0, gatewayRetryAfter, status)
}

// startSlowGateway decides when a request arrives, and responds after delay.
func startSlowGateway(t *testing.T, delay, retryAfter time.Duration, status func(path string, id int) int) *gateway {
	g := &gateway{requests: map[string][]gatewayRequest{}}
	g.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer time.Sleep(delay)
		id, _ := strconv.Atoi(r.Header.Get("ce-id"))
		g.mu.Lock()
		defer g.mu.Unlock()
		q := gatewayRequest{id: id, status: status(r.URL.Path, id), at: time.Now()}
		g.requests[r.URL.Path] = append(g.requests[r.URL.Path], q)
		if q.status == http.StatusTooManyRequests {
			w.Header().Set("Retry-After", fmt.Sprint(retryAfter.Seconds()))
		}
		if q.status != http.StatusOK {
			http.Error(w, "amount must be a number", q.status)
		}
	}))
	t.Cleanup(g.Close)
	return g
}

// responded returns the requests that got this status, in the order of their arrival.
func (g *gateway) responded(path string, status int) []gatewayRequest {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(g.requests[path]), func(q gatewayRequest) bool { return q.status != status })
}

// requireKeyOrder checks the first arrivals, and returns their number.
func (g *gateway) requireKeyOrder(t *testing.T, path string, keys int) int {
	t.Helper()
	seen, last := map[int]bool{}, map[int]int{}
	for _, q := range g.responded(path, http.StatusOK) {
		if !seen[q.id] {
			require.GreaterOrEqual(t, q.id, last[q.id%keys])
			seen[q.id], last[q.id%keys] = true, q.id
		}
	}
	return len(seen)
}

// eventsWithKeys returns a batch of n events. The key of each is its id mod keys.
func eventsWithKeys(first, n, keys int) []byte {
	var all []string
	for id := first; id < first+n; id++ {
		all = append(all, fmt.Sprintf(`{"specversion":"1.0","id":"%d","source":"/e2e","type":"t","subject":"k%d","data":{}}`, id, id%keys))
	}
	return []byte("[" + strings.Join(all, ",") + "]")
}

func putOrderedChannel(t *testing.T, c *client.Client, extra string, emitters ...string) {
	body := strings.Replace(string(channelSpec("orders", extra, emitters...)), `"none"`, `"key"`, 1)
	wait.For(t, "the channel", func() error {
		_, err := c.PutChannel(t.Context(), "orders", []byte(body), client.PutOptions{})
		return err
	})
	waitOwned(t, c, "orders")
}

// awaitExplanation waits until the next step of an event's only delivery contains want.
func awaitExplanation(t *testing.T, c *client.Client, id, want string) (d apitype.Delivery) {
	t.Helper()
	wait.For(t, want, func() error {
		e, err := c.Explain(t.Context(), id, client.ExplainOptions{})
		if err != nil {
			return err
		}
		if d = e.Events[0].Deliveries[0]; !strings.Contains(d.Next, want) {
			return fmt.Errorf("next is %q", d.Next)
		}
		return nil
	})
	return d
}

func (p *process) awaitGauge(name string, want float64) {
	p.g.t.Helper()
	wait.For(p.g.t, name, func() error {
		if got := p.metric(name); got != want {
			return fmt.Errorf("%v, want %v", got, want)
		}
		return nil
	})
}

// Events 0 and 1 are rejected and parked. Event 2 fails and has retries left. Each blocks two later events.
func TestAStuckKeyIsVisibleAndCanBeFreed(t *testing.T) {
	t.Parallel()
	var fixed atomic.Bool
	web := startGateway(t, func(_ string, id int) int {
		switch {
		case id == 0, id == 1 && !fixed.Load():
			return http.StatusUnprocessableEntity
		case id == 2:
			return http.StatusInternalServerError
		}
		return http.StatusOK
	})
	g := startGroup(t, options{Size: 3})
	c, ctx := g.client(), t.Context()
	putOrderedChannel(t, c, "", webhookEmitter("billing", web.URL+"/", `"rate":"100/s","retry":{"backoff":{"min":"5m"}}`))
	sendByID(t, c, "orders", eventsWithKeys(0, 9, 3))
	awaitExplanation(t, c, "0", "parked")
	awaitExplanation(t, c, "1", "parked")
	retrying := awaitExplanation(t, c, "2", "tries again")
	owner := g.byID(retrying.Owner)
	owner.awaitGauge("penstock_emit_parked", 2)
	c = g.nodes[(slices.Index(g.nodes, owner)+1)%3].Client()

	parked, err := c.DeadLetters(ctx, client.DeadLetterFilter{Selector: apitype.Selector{State: "parked"}})
	require.NoError(t, err)
	require.Len(t, parked, 2)
	require.Equal(t, &apitype.Blocker{
		EventID:      "0",
		Position:     parked[0].Position,
		Attempts:     1,
		LastStatus:   422,
		LastReason:   "422 Unprocessable Entity",
		LastResponse: "amount must be a number\n",
		StuckEvents:  1,
		State:        "parked",
		DeadLetterID: parked[0].ID,
	}, awaitExplanation(t, c, "6", `waits for event "0"`).WaitsFor)
	for _, args := range [][]string{{"explain", "6"}, {"dlq", "list", "--state", "parked"}, {"dlq", "show", "--id", parked[0].ID}} {
		out, _ := g.run(0, "", args...)
		t.Log("\n" + out)
		require.Contains(t, out, parked[0].ID)
	}

	for _, want := range []string{"failed", "delivered"} {
		res, err := c.Replay(ctx, apitype.ActionRequest{IDs: []string{parked[1].ID}})
		require.NoError(t, err)
		require.Equal(t, map[string]int{want: 1}, res.Counts)
		fixed.Store(true)
	}
	res, err := c.Discard(ctx, apitype.ActionRequest{IDs: []string{parked[0].ID, retrying.DeadLetterID}, Reason: "test orders"})
	require.NoError(t, err)
	require.Equal(t, map[string]int{"discarded": 2}, res.Counts)
	ledger := waitDelivered(t, c, "orders")
	checkBalanced(t, ledger)
	require.EqualValues(t, 2, ledger.Emitters[0].Discarded)
	require.Equal(t, 7, web.requireKeyOrder(t, "/", 3))
	awaitExplanation(t, c, "0", "discarded")
	owner.awaitGauge("penstock_emit_parked", 0)
}

func TestRetryAfterSurvivesChangePauseMoveAndRestart(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	var rejected atomic.Bool
	web := startGateway(t, func(string, int) int {
		if !rejected.Swap(true) {
			return http.StatusTooManyRequests
		}
		return http.StatusOK
	})
	g := startGroup(t, options{Size: 3})
	c := g.client()
	putOrderedChannel(t, c, "", webhookEmitter("billing", web.URL+"/", `"rate":"10/s"`))
	sendByID(t, c, "orders", eventsWithKeys(0, 2, 1))
	owner := g.byID(awaitExplanation(t, c, "0", "Retry-After").Owner)
	awaitExplanation(t, c, "1", "rate-limited its key")
	owner.awaitGauge("penstock_emit_rate_limited", 1)

	putOrderedChannel(t, c, "", webhookEmitter("billing", web.URL+"/", `"rate":"20/s"`))
	require.NoError(t, c.PauseEmitter(t.Context(), "orders", "billing", "test"))
	owner.awaitGauge("penstock_emit_rate_limited", 0)
	require.NoError(t, c.ResumeEmitter(t.Context(), "orders", "billing", "test"))
	owner.awaitGauge("penstock_emit_rate_limited", 1)

	owner.Terminate()
	require.NotSame(t, owner, g.byID(awaitExplanation(t, c, "1", "rate-limited its key").Owner))
	for _, p := range g.nodes {
		if p != owner {
			p.Kill()
		}
	}
	for _, p := range g.nodes {
		p.Start()
	}
	waitDelivered(t, c, "orders")
	waited := web.responded("/", http.StatusOK)[0].at.Sub(web.responded("/", http.StatusTooManyRequests)[0].at)
	require.Greater(t, waited, gatewayRetryAfter-time.Second, "a second is allowed for the cluster's time")
}

// With PENSTOCK_FULL=1, 20 minutes stand for 72 hours. The default retries and a backlog of 10 GiB shrink alike.
func TestALongOutageCostsTheOtherEmittersNothing(t *testing.T) {
	systems.Only(t)
	const scale, healthy, keys, perSend, every = 216, 20, 10, 2, 500 * time.Millisecond
	const backoffMax = 5 * time.Minute / scale
	full, before, outage := os.Getenv("PENSTOCK_FULL") == "1", 2*time.Second, 10*time.Second
	if full {
		before, outage = time.Minute, 72*time.Hour/scale
	}
	var down atomic.Bool
	web := startGateway(t, func(path string, _ int) int {
		if path == "/0" && down.Load() {
			return http.StatusServiceUnavailable
		}
		return http.StatusOK
	})
	retry := fmt.Sprintf(`"retry":{"ttl":%q,"backoff":{"min":%q,"max":%q}}`, 75*time.Hour/scale, time.Second/scale, backoffMax)
	var emitters []string
	for i := range healthy + 1 {
		emitters = append(emitters, webhookEmitter(fmt.Sprint("e", i), fmt.Sprint(web.URL, "/", i), retry))
	}
	c := startGroup(t, options{Size: 3}).client()
	putOrderedChannel(t, c, fmt.Sprintf(`"on_key_failure":"skip","retention":{"keep":%q,"max_unresolved":"%dB"}`, time.Hour/scale, 10<<30/scale), emitters...)

	var sentAt []time.Time // by id
	// produce returns the median times to the acknowledgement and to a healthy destination.
	produce := func(d time.Duration) (ack, arrival time.Duration) {
		var acks, arrivals []time.Duration
		first := len(sentAt)
		for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(every) {
			began := time.Now()
			_, err := c.Send(t.Context(), "orders", eventsWithKeys(len(sentAt), perSend, keys), batchType, client.SendOptions{})
			require.NoError(t, err)
			acks, sentAt = append(acks, time.Since(began)), append(sentAt, slices.Repeat([]time.Time{began}, perSend)...)
		}
		for i := 1; i <= healthy; i++ {
			path := fmt.Sprint("/", i)
			wait.For(t, path, func() error {
				if n := web.requireKeyOrder(t, path, keys); n != len(sentAt) {
					return fmt.Errorf("%d of %d events", n, len(sentAt))
				}
				return nil
			})
			for _, q := range web.responded(path, http.StatusOK)[first:] {
				arrivals = append(arrivals, q.at.Sub(sentAt[q.id]))
			}
		}
		slices.Sort(acks)
		slices.Sort(arrivals)
		return acks[len(acks)/2], arrivals[len(arrivals)/2]
	}
	ackBefore, arrivalBefore := produce(before)
	down.Store(true)
	began := time.Now()
	ack, arrival := produce(outage)
	down.Store(false)
	back := time.Now()
	ledger := waitDelivered(t, c, "orders")

	probes := len(web.responded("/0", http.StatusServiceUnavailable))
	t.Logf("%d events; median ack %s before, %s during; median arrival %s before, %s during; %d probes; caught up in %s",
		len(sentAt), ackBefore, ack, arrivalBefore, arrival, probes, time.Since(back))
	checkBalanced(t, ledger)
	require.Equal(t, len(sentAt), web.requireKeyOrder(t, "/0", keys))
	require.Less(t, probes, 50+2*int(back.Sub(began)/backoffMax))
	if full {
		require.Less(t, ack, 2*ackBefore+10*time.Millisecond)
		require.Less(t, arrival, 2*arrivalBefore+10*time.Millisecond)
	}
}
