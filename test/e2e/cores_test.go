package e2e

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"net"
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/systems"
)

// crowd is many clients that repeat one request, each on a separate connection.
type crowd struct {
	of         int
	make       func(p *process) *http.Request
	role       string
	leaderOnly bool
	pipelined  int // requests that each client writes ahead; 0: it waits for each response
}

func (c crowd) run(ctx context.Context, targets []*process, token string) (responses map[int]int) {
	responses = map[int]int{}
	var mu sync.Mutex
	count := func(status int) {
		mu.Lock()
		defer mu.Unlock()
		responses[status]++
	}
	var wg sync.WaitGroup
	for _, p := range targets {
		transport := &http.Transport{MaxIdleConnsPerHost: c.of}
		defer transport.CloseIdleConnections()
		for i := range c.of {
			wg.Go(func() {
				for c.pipelined > 0 && ctx.Err() == nil {
					c.pipeline(ctx, p, token, i, count)
				}
				for ctx.Err() == nil {
					req := c.make(p).WithContext(ctx)
					req.Header.Set("Authorization", "Bearer "+token)
					resp, err := transport.RoundTrip(req)
					if err != nil {
						continue
					}
					_, _ = io.Copy(io.Discard, resp.Body)
					resp.Body.Close()
					count(resp.StatusCode)
				}
			})
		}
	}
	wg.Wait()
	return responses
}

// pipeline writes requests ahead on one connection until that ends. The clients of a crowd use 100 addresses.
func (c crowd) pipeline(ctx context.Context, p *process, token string, client int, count func(status int)) {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 1, byte(1+client%100))}}
	conn, err := dialer.DialContext(ctx, "tcp", p.HTTP)
	if err != nil {
		return
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	var request bytes.Buffer
	req := c.make(p)
	req.Header.Set("Authorization", "Bearer "+token)
	_ = req.Write(&request)
	requests, responses := bytes.Repeat(request.Bytes(), c.pipelined), bufio.NewReader(conn)
	for {
		if _, err := conn.Write(requests); err != nil {
			return
		}
		for range c.pipelined {
			resp, err := http.ReadResponse(responses, nil)
			if err != nil {
				return
			}
			_, _ = io.Copy(io.Discard, resp.Body)
			count(resp.StatusCode)
		}
	}
}

func bare(method, path string) func(p *process) *http.Request {
	return func(p *process) *http.Request {
		req, _ := http.NewRequest(method, "http://"+p.HTTP+path, nil)
		return req
	}
}

// spaces is a body of 4 MiB of white space, compressed to a few hundred bytes.
func spaces(t *testing.T) []byte {
	var b bytes.Buffer
	w, err := zstd.NewWriter(&b)
	require.NoError(t, err)
	for range 63 {
		_, err = w.Write(bytes.Repeat([]byte(" "), 64<<10))
		require.NoError(t, err)
	}
	require.NoError(t, w.Close())
	require.Less(t, b.Len(), 1<<10)
	return b.Bytes()
}

// Hundreds of CPU-heavy requests at once neither end the leader's term nor delay small events. Every event of an honest
// producer gets 200, in the full form within 2 s. The test logs the producer's latency with and without the crowd.
// Without a limit based on cores, the leader was lost within seconds, and events were rejected after 5 s or more.
func TestRequestsDoNotCostTheLeadership(t *testing.T) {
	systems.Only(t)
	bomb := spaces(t)
	post := func(p *process) *http.Request {
		req, _ := http.NewRequest(http.MethodPost, "http://"+p.HTTP+"/v1/channels/orders/events", bytes.NewReader(bomb))
		req.Header.Set("Content-Type", "application/x-ndjson")
		req.Header.Set("Content-Encoding", "zstd")
		return req
	}
	pages := bare("GET", "/v1/channels/orders/events?limit=10000")

	t.Run("bodies that inflate", crowd{of: 200, role: "producer", make: post}.attack)
	t.Run("pages of events", crowd{of: 100, role: "consumer", make: pages}.attack)
	t.Run("pages of the leader", crowd{of: 100, role: "consumer", make: pages, leaderOnly: true}.attack)
	t.Run("metrics", crowd{of: 300, role: "viewer", make: bare("GET", "/metrics"), leaderOnly: true}.attack)
}

// Small requests need no core of their own. Without a price for them, a few hundred pipelining clients cost the
// leadership and the leases.
func TestPipelinedRequestsDoNotCostTheLeadership(t *testing.T) {
	systems.Only(t)
	t.Run("without a token", crowd{of: 300, pipelined: 100, make: bare("GET", "/healthz")}.attack)
	t.Run("with a token", crowd{of: 300, pipelined: 100, role: "viewer", make: bare("GET", "/v1/jobs?stale=1")}.attack)
}

// Each of these requests made a follower ask the leader, in the slots of the lease renewals.
func TestWebhooksForAMissingChannelCostNoLease(t *testing.T) {
	systems.Only(t)
	crowd{of: 850, pipelined: 4, make: bare("POST", "/v1/channels/nope/inbound")}.attack(t)
}

// attack uses a new cluster, because nodes keep working on the uploads of a crowd that has left.
func (c crowd) attack(t *testing.T) {
	g, k := startGuarded(t, options{}, oneOfEach)
	_, err := g.client().PutChannel(t.Context(), "orders", channelSpec("orders", ""), client.PutOptions{})
	require.NoError(t, err)
	for i := range 10 {
		_, err := g.client().Send(t.Context(), "orders", batch("old", i*1000, 1000), batchType, client.SendOptions{})
		require.NoError(t, err)
	}
	targets := g.nodes
	if c.leaderOnly {
		targets = []*process{g.leader()}
	}
	normal := g.honestly(t, k.tokens["producer"], time.Duration(scale(t, 15, 1))*time.Second)
	term := clusterOf(t, g.nodes[0]).Term

	during, cancel := context.WithCancel(t.Context())
	defer cancel()
	responses := make(chan map[int]int, 1)
	go func() { responses <- c.run(during, targets, k.tokens[c.role]) }()
	attacked := g.honestly(t, k.tokens["producer"], time.Duration(scale(t, 15, 4))*time.Second)
	for _, p := range g.nodes {
		status, response := p.ask("", "GET", "/readyz", "")
		require.Equal(t, 200, status, "a probe gets a response, and the node has its lease: %s", response)
	}
	cancel()

	t.Logf("the crowd got %v", <-responses)
	t.Logf("normal:   %s", normal)
	t.Logf("attacked: %s", attacked)
	if systems.Full() {
		require.Less(t, slices.Max(attacked), 2*time.Second)
	}
	require.Equal(t, term, clusterOf(t, g.nodes[0]).Term, "no leader was lost")
}
