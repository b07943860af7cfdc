package node

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/sqsclient"
	"penstock/node/config"
)

type params = sqsclient.In

// queues is a cluster with the SQS port and with keys. Its calls are for the queue q.
type queues struct {
	sqsclient.Client
	t     *testing.T
	nodes []*running
}

func withQueues(t *testing.T, size int, test func(t *testing.T, q queues), tune ...func(*config.Config)) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		key, err := launch.WriteGossipKey(t.TempDir())
		require.NoError(t, err)
		tokens, err := sqsclient.WriteTokens(t.TempDir(), map[string]string{
			"aworkerkey": `allow: ["worker:q"]`, "producer": `allow: ["producer:c"]`, "consumer": `allow: ["consumer:*"]`, "operator": "allow: [operator]",
			"withquota": `allow: ["producer:*", "worker:*"], quota: {events: 1}`, "onesource": `allow: ["producer:c source=/erp"]`,
			"sameteam": `allow: ["operator:c*"]`, "otherteam": `allow: ["operator:growth.*"]`,
			"fewbytes": `allow: ["worker:*"], quota: {events: 100, bytes: 1KiB}`,
		})
		require.NoError(t, err)
		q, seeds := queues{t: t}, []string{bubble.FreeAddr(t), bubble.FreeAddr(t), bubble.FreeAddr(t)}
		for i := range size {
			cfg := single(t)
			if cfg.Node.SQS, cfg.Auth.Tokens = bubble.FreeAddr(t), tokens; size > 1 {
				cfg.Node.ID, cfg.Node.Gossip, cfg.WAL.Storage = fmt.Sprint("n", i+1), seeds[i], config.StorageClustered
				cfg.Cluster.Seeds, cfg.Cluster.GossipKeys = seeds, []string{"${file:" + key + "}"}
			}
			for _, f := range tune {
				f(&cfg)
			}
			q.nodes = append(q.nodes, runNode(t, cfg))
			defer func() { q.nodes[i].stop(); _ = q.nodes[i].wait() }() // the last one has no majority
		}
		for _, n := range q.nodes {
			n.awaitReady().token = sqsclient.Token
		}
		q.HTTP, q.Queue = bubble.Client(t), "q"
		test(t, q.at(0))
	})
}

func (q queues) at(node int) queues {
	q.URL = "http://" + q.nodes[node].cfg.Node.SQS
	return q
}

func (q queues) as(key string) queues {
	q.Key = key
	return q
}

func (q queues) on(queue string) queues {
	q.Queue = queue
	return q
}

// declare puts the channel c with the queue q. The arguments are further members of the two, and further emitters.
func (q queues) declare(channel, emitter string, others ...string) {
	q.t.Helper()
	all := map[string]any{"semantics": "at-least-once", "order": "none"}
	require.NoError(q.t, json.Unmarshal([]byte("{"+channel+"}"), &all))
	own := strings.TrimSuffix(`{"name":"q","kind":"queue",`+emitter, ",") + "}"
	all["emitters"] = json.RawMessage("[" + strings.Join(append([]string{own}, others...), ",") + "]")
	ask[apitype.Applied](q.nodes[0], "PUT /v1/channels/c", all)
	time.Sleep(100 * time.Millisecond) // for the next Run
}

func (q queues) restart(node int) {
	old := q.nodes[node]
	old.stop()
	require.NoError(q.t, old.wait())
	q.nodes[node] = start(q.t, old.cfg)
	q.nodes[node].token = old.token
}

func (q queues) must(action string, in params) sqsclient.Out {
	q.t.Helper()
	out, err := q.Call(q.t.Context(), action, in)
	require.NoError(q.t, err, action)
	return out
}

func (q queues) rejects(text, action string, in params) {
	q.t.Helper()
	_, err := q.Call(q.t.Context(), action, in)
	require.ErrorContains(q.t, err, text, "%s %.200v", action, in)
}

// send sends each body, with its first letter as the group.
func (q queues) send(bodies ...string) {
	q.t.Helper()
	for some := range slices.Chunk(bodies, 10) {
		require.NoError(q.t, q.Each(q.t.Context(), "SendMessage", len(some), func(i int) params { return params{"MessageBody": some[i], "MessageGroupId": some[i][:1]} }))
	}
}

func (q queues) receive(seconds int) []sqsclient.Message {
	q.t.Helper()
	all := []string{"All"}
	return q.must("ReceiveMessage", params{"MaxNumberOfMessages": 10, "VisibilityTimeout": seconds, "AttributeNames": all, "MessageAttributeNames": all}).Messages
}

// gets leases exactly these messages for some seconds.
func (q queues) gets(seconds int, bodies ...string) []sqsclient.Message {
	q.t.Helper()
	var got []string
	messages := q.receive(seconds)
	for _, m := range messages {
		got = append(got, m.Body)
	}
	require.ElementsMatch(q.t, bodies, got)
	return messages
}

// abandonReceive closes its connection right behind the request. That is before a cluster can commit a lease.
func (q queues) abandonReceive() {
	q.t.Helper()
	q.HTTP = &http.Client{Transport: bubble.Transport(q.t)}
	q.counts() // opens the connection
	ctx, cancel := context.WithTimeout(q.t.Context(), 50*time.Microsecond)
	defer cancel()
	_, err := q.Call(ctx, "ReceiveMessage", params{"VisibilityTimeout": 3600})
	require.ErrorIs(q.t, err, context.DeadlineExceeded)
	time.Sleep(50 * time.Millisecond)
}

func handleOf(m sqsclient.Message, seconds int) params {
	return params{"ReceiptHandle": m.ReceiptHandle, "VisibilityTimeout": seconds}
}

func (q queues) ack(all ...sqsclient.Message) {
	q.t.Helper()
	require.NoError(q.t, q.Delete(q.t.Context(), all...))
}

// counts returns the waiting, leased and delayed messages.
func (q queues) counts() string {
	const name = "ApproximateNumberOfMessages"
	a := q.must("GetQueueAttributes", params{"AttributeNames": []string{"All"}}).Attributes
	return a[name] + " " + a[name+"NotVisible"] + " " + a[name+"Delayed"]
}

// ledger waits for the outcomes that nobody awaits.
func (q queues) ledger(channel string) []apitype.LedgerRow {
	q.t.Helper()
	time.Sleep(200 * time.Millisecond)
	l := ask[apitype.Ledger](q.nodes[0], "GET /v1/channels/"+channel+"/ledger", "")
	require.True(q.t, l.Balanced)
	return l.Emitters
}

func (q queues) explain(id string) apitype.Delivery {
	return ask[apitype.Explained](q.nodes[0], "GET /v1/events/"+id, "").Events[0].Deliveries[0]
}

func (q queues) operate(path string, body any) map[string]any {
	q.t.Helper()
	defer time.Sleep(100 * time.Millisecond)
	return ask[map[string]any](q.nodes[0], "POST /v1/"+path, body)
}
