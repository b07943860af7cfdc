package clients

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/event"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testcluster"
)

// cluster is three real nodes without tokens.
type cluster struct {
	*testcluster.Cluster
	t   *testing.T
	api *client.Client
}

// startCluster adds settings to the configuration of each node.
func startCluster(t *testing.T, settings string) *cluster {
	c := testcluster.Start(t, testcluster.Options{Settings: settings})
	return &cluster{Cluster: c, t: t, api: c.Client()}
}

// leader waits until all nodes are ready, and returns the one that leads.
func (c *cluster) leader() *testcluster.Node {
	c.WaitReady()
	return testcluster.Leader(c.t, c.Nodes)
}

// put declares a channel that is ordered by key. more has further members of its spec.
func (c *cluster) put(name, more string) {
	spec := fmt.Sprintf(`{"name":%q,"semantics":"at-least-once","order":"key","dedup":{"window":"1h"}%s}`, name, more)
	require.NoError(c.t, client.Retry{For: patience}.Do(c.t.Context(), func() error {
		_, err := c.api.PutChannel(c.t.Context(), name, json.RawMessage(spec), client.PutOptions{})
		return err
	}))
}

// read returns all committed events of a channel, without their text.
func (c *cluster) read(channel string) (events []client.TailEvent) {
	one := c.Nodes[0].Client()
	require.NoError(c.t, client.Retry{For: patience}.Do(c.t.Context(), func() error {
		_, err := one.Ledger(c.t.Context(), channel) // makes the node catch up
		return err
	}))
	for e, err := range one.Events(c.t.Context(), channel, client.TailOptions{}) {
		require.NoError(c.t, err)
		e.Raw = nil
		events = append(events, e)
	}
	return events
}

func TestEachRejectionOfARealNodeFailsOneEvent(t *testing.T) {
	systems.Only(t)
	c := startCluster(t, "limits: {events: 20, body_bytes: 8KiB, event_bytes: 2KiB, depth: 4}\n")
	valid := command{Key: "k", Data: map[string]int{"n": 1}}
	for _, language := range allLanguages {
		c.put(language, `,"types":["t"],"schema":{"type":"object"}`)
		d := open(t, language, command{Addresses: c.Addresses(), Channel: language})
		var want []string
		var rejected []int
		for i, invalid := range []command{
			{Key: "k", Data: "against the schema"},
			{Data: valid.Data},
			{Key: "k", Data: valid.Data, Type: "other"},
			{Key: "k\n", Data: valid.Data},
			{Key: strings.Repeat("k", 5000), Data: valid.Data},
			{Key: "k", Data: valid.Data, Extensions: map[string]string{"Upper": "x"}},
			{Key: "k", Data: json.RawMessage(`{"a":[[[[[[1]]]]]]}`)},
			{Key: "k", Pad: 3000},
			{Key: "k", Pad: 8 << 20},                            // the node responds before the end of the upload
			{Key: "k", Data: map[string]int{"n": 2}, ID: "0-0"}, // a conflict
		} {
			want = append(want, d.enqueueMany(fmt.Sprint(i, "-"), 50, valid)...)
			rejected = append(rejected, d.enqueue(invalid))
		}
		for _, n := range rejected {
			// The outcome is unknown if a busy machine has caused an election.
			require.Regexp(t, `400 bad-event|413 too-large|another event with this id`, d.outcome(n).Error, "%s: event %d", language, n)
		}

		// Alone in its request, a conflict gets 422. Two of the three nodes forward it to the leader.
		for _, address := range c.Addresses() {
			alone := open(t, language, command{Addresses: []string{address}, Channel: language})
			reused := alone.enqueue(command{Key: "k", Data: map[string]int{"n": 3}, ID: "0-0"})
			require.Contains(t, alone.outcome(reused).Error, "another event with this id", language)
		}

		again := valid
		again.ID = "0-0"
		require.True(t, d.expect(d.enqueue(again), committed).Duplicate)
		var got []string
		for _, e := range c.read(language) {
			if !strings.HasPrefix(e.ID, "0-0~") { // the conflict is kept as poison if it has shared its request
				got = append(got, e.ID)
			}
		}
		require.Equal(t, want, got, language)

		c.put(language, `,"types":["t"],"on_invalid":"poison"`)
		c.read(language) // now the first node knows the change
		d = open(t, language, command{Addresses: c.Addresses()[:1], Channel: language})
		require.True(t, d.expect(d.enqueue(command{Key: "k", Type: "other"}), committed).Poisoned)
		require.False(t, d.expect(d.enqueue(valid), committed).Poisoned)
	}
}

func randomLine(length int) (line string) {
	for len(line) < length {
		line += rand.Text()
	}
	return line[:length]
}

// Random text does not compress, so this is the largest command that the default limits allow for lines.
func TestEachRealNodeAcceptsTheMostLinesThatFitIntoABody(t *testing.T) {
	systems.Only(t)
	c := startCluster(t, "")
	c.put("logs", "")

	var body []byte
	for range event.DefaultEvents {
		body = fmt.Appendf(body, "%s\n", randomLine(event.DefaultBodyBytes/event.DefaultEvents-1))
	}

	for _, n := range c.Nodes {
		began := time.Now()
		result, err := n.Client().Send(t.Context(), "logs", body, "text/plain",
			client.SendOptions{Header: http.Header{"Penstock-Key": {"web1"}}})
		require.NoError(t, err)
		require.Equal(t, event.DefaultEvents, result.Accepted)
		t.Log(time.Since(began))
	}
}
