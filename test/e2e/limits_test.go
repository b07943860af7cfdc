package e2e

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

// A body over the limit gets 413 before its end, and one just under it is stored whole. Memory stays bounded, no election
// happens, and a light producer keeps working.
func TestHugeBodiesAreRejectedEarly(t *testing.T) {
	systems.Only(t)
	g := startGroup(t, options{})
	c := g.client()
	_, err := c.PutChannel(context.Background(), "big", channelSpec("big", ""), client.PutOptions{})
	require.NoError(t, err)
	leader, follower := g.leader(), g.follower()
	before, err := leader.Client().Cluster(context.Background())
	require.NoError(t, err)

	light := startLight(t, g, "big")
	time.Sleep(2 * time.Second)
	baseline, alone := light.p99(), light.acks()
	const declared = 1 << 30
	for _, p := range []*process{leader, follower} {
		for _, form := range []string{"one event", "many events", "chunked"} {
			before := p.allocated()
			require.Equal(t, 413, postHuge(t, p, form, declared), "%s to %s", form, p.ID)
			require.Less(t, p.allocated()-before, int64(64<<20), "%s to %s", form, p.ID)
		}
	}

	// Just under the limit: stored whole.
	var body strings.Builder
	for i := 0; body.Len() < 4<<20-300<<10; i++ {
		fmt.Fprintf(&body, "{\"n\":%d,\"pad\":%q}\n", i, strings.Repeat("p", 1000))
	}
	n := strings.Count(body.String(), "\n")
	seen := len(tailAll(t, follower, "big"))
	status, response := follower.post("/v1/channels/big/events", "application/x-ndjson", []byte(body.String()))
	require.Equal(t, 200, status, response)
	wait.For(t, "an event of the light producer", func() error {
		if light.acks() == alone {
			return fmt.Errorf("still %d acknowledged", alone)
		}
		return nil
	})
	light.stop()
	require.Greater(t, light.acks()-alone, light.rejected, "the light producer keeps working during the huge uploads")
	waitApplied(t, g)
	require.GreaterOrEqual(t, len(tailAll(t, follower, "big")), seen+n)
	after, err := leader.Client().Cluster(context.Background())
	require.NoError(t, err)
	require.Equal(t, before.Term, after.Term, "no election")
	t.Logf("light producer: p99 %s alone, %s beside the huge bodies", baseline, light.p99())
	if systems.Full() {
		require.Less(t, light.p99(), 3*baseline+200*time.Millisecond)
	}
}

// postHuge begins a body of the given size, and returns the status of the response. It stops sending shortly after the
// limit, so a node that waits for the rest never responds.
func postHuge(t *testing.T, p *process, form string, size int64) int {
	t.Helper()
	const limit = 4 << 20
	conn, err := net.Dial("tcp", p.HTTP)
	require.NoError(t, err)
	defer conn.Close()
	contentType, chunked := "application/json", form == "chunked"
	unit := strings.Repeat("x", 64<<10)
	head := `{"pad":"`
	if form == "many events" {
		contentType, head = "application/x-ndjson", ""
		unit = strings.Repeat("{\"small\":true}\n", 4400)
	}
	length := fmt.Sprintf("Content-Length: %d", size)
	if chunked {
		length = "Transfer-Encoding: chunked"
	}
	fmt.Fprintf(conn, "POST /v1/channels/big/events HTTP/1.1\r\nHost: localhost\r\nContent-Type: %s\r\n%s\r\n\r\n", contentType, length)
	require.NoError(t, conn.SetDeadline(time.Now().Add(time.Minute)))

	go func() {
		body := head + strings.Repeat(unit, limit/len(unit)+4)
		if chunked {
			body = fmt.Sprintf("%x\r\n%s\r\n", len(body), body)
		}
		_, _ = io.WriteString(conn, body) // the node may respond and close before the end
	}()

	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	require.NoError(t, err, form)
	return resp.StatusCode
}

// light is a producer of 100 small events a second.
type light struct {
	done     chan struct{}
	wg       sync.WaitGroup
	mu       sync.Mutex
	took     []time.Duration // of each that was acknowledged
	rejected int
}

func startLight(t *testing.T, g *group, channel string) *light {
	l := &light{done: make(chan struct{})}
	c := g.client()
	l.wg.Go(func() {
		tick := time.NewTicker(10 * time.Millisecond)
		defer tick.Stop()
		for i := 0; ; i++ {
			select {
			case <-tick.C:
			case <-l.done:
				return
			}
			start := time.Now()
			_, err := c.Send(context.Background(), channel, batch("light", i, 1), batchType, client.SendOptions{})
			l.mu.Lock()
			if err == nil {
				l.took = append(l.took, time.Since(start))
			} else {
				l.rejected++
			}
			l.mu.Unlock()
		}
	})
	t.Cleanup(l.stop)
	return l
}

func (l *light) stop() {
	select {
	case <-l.done:
	default:
		close(l.done)
	}
	l.wg.Wait()
}

func (l *light) acks() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.took)
}

func (l *light) p99() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := slices.Clone(l.took)
	slices.Sort(s)
	if len(s) == 0 {
		return 0
	}
	return s[len(s)*99/100]
}

// 50k distinct sources, types, ids, paths, agents and methods make no series.
func TestSeriesAreBoundedByConfiguration(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g := startGroup(t, options{Size: 1, Single: true})
	c := g.client()
	p := g.nodes[0]
	_, err := c.PutChannel(context.Background(), "wide", channelSpec("wide", "", fileEmitter("files", "out", "")), client.PutOptions{})
	require.NoError(t, err)
	_, err = c.Send(context.Background(), "wide", batch("warm", 0, 1), batchType, client.SendOptions{})
	require.NoError(t, err)
	waitDelivered(t, c, "wide")
	before := series(p)
	n := scale(t, 50_000, 20_000)
	for first := 0; first < n; first += 1000 {
		var b strings.Builder
		b.WriteByte('[')
		for i := first; i < first+1000; i++ {
			if i > first {
				b.WriteByte(',')
			}
			fmt.Fprintf(&b, `{"specversion":"1.0","id":"id-%d","source":"/source/%d","type":"type.%d","subject":"key-%d","data":%d}`, i, i, i, i, i)
		}
		b.WriteByte(']')
		status, response := p.post("/v1/channels/wide/events", batchType, []byte(b.String()))
		require.Equal(t, 200, status, response)
	}
	for i := range 500 {
		p.do("GET", fmt.Sprintf("/nowhere/%d", i), "", nil)
		p.do(fmt.Sprintf("M%d", i), "/v1/channels", "", nil)
		p.do("GET", fmt.Sprintf("/v1/channels/none-%d/ledger", i), "", nil)
	}
	after := series(p)
	t.Logf("series: %d before, %d after", before, after)
	require.Less(t, after-before, 100)

	_, err = c.PutChannel(context.Background(), "wide", channelSpec("wide", ""), client.PutOptions{Discard: true})
	require.NoError(t, err)
	wait.For(t, "series of the removed emitter gone", func() error {
		_, text := p.do("GET", "/metrics", "", nil)
		if strings.Contains(text, `emitter="files"`) {
			return fmt.Errorf("still there")
		}
		return nil
	})
}

func series(p *process) int {
	_, text := p.do("GET", "/metrics", "", nil)
	n := 0
	for line := range strings.SplitSeq(text, "\n") {
		if line != "" && line[0] != '#' {
			n++
		}
	}
	return n
}
