package e2e

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/require"

	"penstock/internal/client"
	"penstock/internal/systems"
)

// crowd is many clients that each ask the same again and again, on connections of their own.
type crowd struct {
	of   int
	make func(p *proc) *http.Request
	at   []*proc
}

func (c crowd) run(ctx context.Context, token string) (answers map[int]int) {
	answers = map[int]int{}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, p := range c.at {
		transport := &http.Transport{MaxIdleConnsPerHost: c.of}
		defer transport.CloseIdleConnections()
		for range c.of {
			wg.Go(func() {
				for ctx.Err() == nil {
					req := c.make(p).WithContext(ctx)
					req.Header.Set("Authorization", "Bearer "+token)
					resp, err := transport.RoundTrip(req)
					if err != nil {
						continue
					}
					_, _ = io.Copy(io.Discard, resp.Body)
					resp.Body.Close()
					mu.Lock()
					answers[resp.StatusCode]++
					mu.Unlock()
				}
			})
		}
	}
	wg.Wait()
	return answers
}

// honestly sends one small event after the other, to each node in turn, until ctx ends. It gives how long each took, and what was not answered with 200.
func honestly(ctx context.Context, g *group, token string) (took []time.Duration, failed []string) {
	transport := &http.Transport{}
	defer transport.CloseIdleConnections()
	for i := 0; ctx.Err() == nil; i++ {
		p := g.nodes[i%len(g.nodes)]
		req, err := http.NewRequest(http.MethodPost, "http://"+p.http+"/v1/channels/orders/events", strings.NewReader(fmt.Sprintf(`{"order":%d}`, i)))
		if err != nil {
			return took, []string{err.Error()}
		}
		req.Header.Set("Authorization", "Bearer "+token)
		req.Header.Set("Content-Type", "application/json")
		begin := time.Now()
		resp, err := transport.RoundTrip(req)
		if err != nil {
			failed = append(failed, err.Error())
			continue
		}
		answer, _ := io.ReadAll(resp.Body)
		resp.Body.Close()
		took = append(took, time.Since(begin))
		if resp.StatusCode != http.StatusOK {
			failed = append(failed, fmt.Sprintf("%s after %s: %s", p.id, time.Since(begin), answer))
		}
		time.Sleep(5 * time.Millisecond)
	}
	slices.Sort(took)
	return took, failed
}

// spaces is a body of 4 MiB of nothing, in some hundred bytes.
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

// TestRequestsDoNotCostTheLeadership: hundreds of requests at once, each of which keeps a core busy for a while, neither end a leader's term nor keep small
// events waiting. It measures no speed, which depends on the machine: the term stays, and every event of an honest producer is answered with 200 within 2 s.
// Without a bound by cores the leader was lost within seconds, and events were refused after 5 s and more.
func TestRequestsDoNotCostTheLeadership(t *testing.T) {
	systems.Only(t)
	g, k := startGuarded(t, options{}, oneOfEach)
	ctx := context.Background()
	_, err := g.client().PutChannel(ctx, "orders", channelSpec("orders", ""), client.PutOptions{})
	require.NoError(t, err)
	for i := range 10 {
		_, err := g.client().Send(ctx, "orders", batch("old", i*1000, 1000), batchType, client.SendOptions{})
		require.NoError(t, err)
	}
	bomb := spaces(t)
	post := func(p *proc) *http.Request {
		req, _ := http.NewRequest(http.MethodPost, "http://"+p.http+"/v1/channels/orders/events", bytes.NewReader(bomb))
		req.Header.Set("Content-Type", "application/x-ndjson")
		req.Header.Set("Content-Encoding", "zstd")
		return req
	}
	get := func(path string) func(p *proc) *http.Request {
		return func(p *proc) *http.Request {
			req, _ := http.NewRequest(http.MethodGet, "http://"+p.http+path, nil)
			return req
		}
	}
	leader := []*proc{g.leader()}
	for _, c := range []struct {
		name, token string
		crowd       crowd
	}{
		{"no crowd", "viewer", crowd{}},
		{"bodies that inflate", "producer", crowd{200, post, g.nodes}},
		{"pages of events", "consumer", crowd{100, get("/v1/channels/orders/events?limit=10000"), g.nodes}},
		{"pages of the leader", "consumer", crowd{100, get("/v1/channels/orders/events?limit=10000"), leader}},
		{"metrics", "viewer", crowd{300, get("/metrics"), leader}},
	} {
		t.Run(c.name, func(t *testing.T) {
			before, err := g.client().Cluster(ctx)
			require.NoError(t, err)
			during, cancel := context.WithTimeout(ctx, time.Duration(scale(t, 12, 4))*time.Second)
			defer cancel()
			answers := make(chan map[int]int)
			go func() { answers <- c.crowd.run(during, k.tokens[c.token]) }()
			took, failed := honestly(during, g, k.tokens["producer"])
			t.Logf("the crowd was answered %v; %d honest events, p50 %s, p99 %s, max %s", <-answers, len(took), took[len(took)/2], took[len(took)*99/100], took[len(took)-1])
			require.Empty(t, failed)
			require.Less(t, took[len(took)-1], 2*time.Second)
			after, err := g.client().Cluster(ctx)
			require.NoError(t, err)
			require.Equal(t, before.Term, after.Term, "no leader was lost")
		})
	}
}
