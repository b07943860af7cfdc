package node

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/sqsclient"
	"penstock/internal/testkit/systems"
	"penstock/node/api"
	"penstock/node/api/listen"
	"penstock/node/config"
)

// post sends a signed request, of which it leaves the last missing bytes out.
func (q queues) post(action, body string, missing int) net.Conn {
	r, err := http.NewRequest(http.MethodPost, q.URL, strings.NewReader(body))
	require.NoError(q.t, err)
	r.Header.Set("X-Amz-Target", "AmazonSQS."+action)
	sqsclient.Sign(r, q.Key, []byte(body), time.Now())
	var text strings.Builder
	require.NoError(q.t, r.Write(&text))
	c := bubble.Dial(q.t, r.Host)
	go func() { _, _ = io.WriteString(c, text.String()[:text.Len()-missing]) }() // the node may close first
	return c
}

func TestStalledUploadsWithAKeysIDGiveWayToALargeMessage(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare("", "")

		for _, size := range []int{512 << 10, 128 << 10, 32 << 10, 20 << 10} {
			for range 4 {
				q.as("aworkerkey").post("SendMessage", strings.Repeat("x", size), 1)
				time.Sleep(20 * time.Millisecond)
			}
		}

		time.Sleep(time.Second)
		require.Positive(t, q.nodes[0].metric("penstock_node_in_flight_requests"))
		require.Greater(t, q.nodes[0].metric("penstock_node_in_flight_bytes"), float64(1<<20))

		q.as("producer").send(strings.Repeat("a", 600<<10))
	}, func(c *config.Config) { c.Limits.InFlightBytes = 8 << 20 })
}

// startOpened is start for a test that needs the parts of the node.
func startOpened(t *testing.T, cfg config.Config) (*Node, *running) {
	ctx, stop := context.WithCancel(context.Background())
	r := &running{t: t, cfg: cfg, ready: make(chan Info, 1), done: make(chan error, 1), token: sqsclient.Token}
	opts := quiet(t)
	opts.Ready = func(i Info) { r.ready <- i }
	n, err := open(ctx, cfg, opts.withDefaults(cfg))
	require.NoError(t, err)
	go func() { r.done <- n.run(ctx) }()
	t.Cleanup(func() { stop(); require.NoError(t, r.wait()) })
	return n, r.awaitReady()
}

// lateReader is a client that reads nothing until read is closed. The test's network would buffer any amount.
type lateReader struct {
	http.ResponseWriter
	read  <-chan struct{}
	bytes *atomic.Int64
}

func (r lateReader) Write(p []byte) (int, error) {
	<-r.read
	r.bytes.Add(int64(len(p)))
	return len(p), nil
}

func liveHeap() int64 {
	runtime.GC()
	runtime.GC() // empties the pools
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

func TestAnUnreadResponseHoldsNoEscapedCopyOfItsMessage(t *testing.T) {
	systems.Only(t)
	bubble.Test(t, func(t *testing.T) { // not in parallel, because it measures the whole process
		const receives, size = 8, 1 << 20

		cfg := single(t)
		cfg.Node.SQS = bubble.FreeAddr(t)
		n, node := startOpened(t, cfg)
		port := n.api.SQS(api.SQSConfig{Evictable: listen.Evictable})
		q := queues{t: t, nodes: []*running{node}}.at(0).as("any").on("q")
		q.HTTP = bubble.Client(t)
		q.declare("", "")

		for range 2 * receives {
			q.send(strings.Repeat(`"`, size))
		}
		time.Sleep(time.Second)

		for action, body := range map[string]string{
			"":               "Action=ReceiveMessage&QueueUrl=q&WaitTimeSeconds=1",
			"ReceiveMessage": `{"QueueUrl":"q","WaitTimeSeconds":1}`,
		} {
			read := make(chan struct{})
			var got atomic.Int64
			var handlers sync.WaitGroup

			for range receives {
				r := httptest.NewRequest(http.MethodPost, q.URL, strings.NewReader(body))
				if action != "" {
					r.Header.Set("X-Amz-Target", "AmazonSQS."+action)
				}
				handlers.Go(func() { port.ServeHTTP(lateReader{httptest.NewRecorder(), read, &got}, r) })
				time.Sleep(200 * time.Millisecond)
			}

			unread := liveHeap()
			close(read)
			handlers.Wait()
			require.Greater(t, got.Load(), int64(receives*2*size), "%q", action)
			require.Less(t, (unread-liveHeap())/receives, int64(size*3/2), "%q", action)
		}
	})
}

func TestAnSQSBodyThatCannotBeParsedIsCountedAndCharged(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare("", "")
		broken := `{"MessageBody":"` + strings.Repeat("a", 100<<10)
		for i, want := range []struct {
			status int
			reason string
		}{{400, "bad-request"}, {403, "quota"}} {
			require.Equal(t, want.status, nextStatus(t, bufio.NewReader(q.as("fewbytes").post("SendMessage", broken, 0))))
			require.EqualValues(t, 1, q.nodes[0].metric(fmt.Sprintf(`penstock_node_rejected_requests_total{channel="",reason=%q}`, want.reason)))
			require.EqualValues(t, i+1, q.nodes[0].metric(`penstock_node_ingest_events_total{result="rejected"}`))
		}
	})
}
