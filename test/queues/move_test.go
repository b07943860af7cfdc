package queues

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/sqsclient"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testcluster"
)

func TestAMoveTaskSurvivesKillsWithEachMessageInOneQueueAndInOrder(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	const perGroup = 10
	groups, kills := sized(100, 10_000), sized(2, 4)
	total := groups * perGroup
	c := startCluster(t)
	on := func(q sqsclient.Client, name string) sqsclient.Client {
		q.Queue = name
		return q
	}
	from, to := on(c.at(0), "from.fifo"), on(c.at(0), "to.fifo")
	for _, name := range []string{"from", "to"} {
		spec := `{"semantics":"at-least-once","order":"key","emitters":[{"name":"queue","kind":"queue","queue":{"name":"` + name + `.fifo"}}]}`
		c.each(1, func(int, sqsclient.Client) error {
			_, err := c.api.PutChannel(t.Context(), name, json.RawMessage(spec), client.PutOptions{})
			return err
		})
	}
	for n := range perGroup { // so the messages of a group are spread over the whole task
		c.each(groups/10, func(batch int, q sqsclient.Client) error {
			return on(q, from.Queue).Each(t.Context(), "SendMessage", 10, func(i int) in {
				group := strconv.Itoa(10*batch + i)
				return in{"MessageBody": fmt.Sprint(group, " ", n), "MessageGroupId": group, "MessageDeduplicationId": fmt.Sprint(group, "-", n)}
			})
		})
	}
	task := func() sqsclient.MoveTask {
		return c.call("ListMessageMoveTasks", in{"SourceArn": from.ARN()}).Results[0]
	}
	await := func(moved int) {
		for end := time.Now().Add(5 * time.Minute); task().ApproximateNumberOfMessagesMoved < moved; time.Sleep(20 * time.Millisecond) {
			require.True(t, time.Now().Before(end), "%+v", task())
		}
	}

	began := time.Now()
	start := in{"SourceArn": from.ARN(), "DestinationArn": to.ARN()}
	if total <= 1000 {
		start["MaxNumberOfMessagesPerSecond"] = 200 // or the kills would come too late
	}
	c.each(1, func(_ int, q sqsclient.Client) error {
		if tasks, err := q.Call(t.Context(), "ListMessageMoveTasks", start); err != nil || len(tasks.Results) > 0 {
			return err
		}
		_, err := q.Call(t.Context(), "StartMessageMoveTask", start)
		return err
	})
	for kill := range kills {
		await((kill + 1) * total / (kills + 3))
		role, victim := c.ownerOrLeader(kill%2 == 0)
		t.Logf("killing the %s after %d messages", role, task().ApproximateNumberOfMessagesMoved)
		c.Nodes[victim].Kill()
		c.Nodes[victim].Start()
		c.WaitReady()
	}
	await(total)
	t.Logf("moved %d messages in %v", total, time.Since(began).Round(time.Millisecond))

	var mu sync.Mutex
	got := map[string][]string{} // by group, without redeliveries
	c.each(32, func(_ int, q sqsclient.Client) error {
		for q = on(q, to.Queue); ; {
			out, err := q.Call(t.Context(), "ReceiveMessage", in{"MaxNumberOfMessages": 10, "VisibilityTimeout": 20, "AttributeNames": []string{"All"}})
			if err != nil {
				return err
			}
			mu.Lock()
			for _, m := range out.Messages {
				if group := m.Attributes["MessageGroupId"]; !slices.Contains(got[group], m.Body) {
					got[group] = append(got[group], m.Body)
				}
			}
			mu.Unlock()
			if err := q.Delete(t.Context(), out.Messages...); err != nil {
				return err
			}
			if len(out.Messages) > 0 {
				continue
			}
			if l, err := c.api.Ledger(t.Context(), "to"); err != nil || l.Emitters[0].Pending == 0 {
				return err
			}
			time.Sleep(20 * time.Millisecond)
		}
	})
	for group := range groups {
		var want []string
		for n := range perGroup {
			want = append(want, fmt.Sprint(group, " ", n))
		}
		require.Equal(t, want, got[strconv.Itoa(group)])
	}
	left, arrived := c.ledger("from"), c.ledger("to")
	require.EqualValues(t, total, left.Moved)
	require.Zero(t, left.Pending)
	require.EqualValues(t, total, arrived.Delivered, "one copy of each")
	for end := time.Now().Add(time.Minute); task().Status == "RUNNING" && time.Now().Before(end); {
		time.Sleep(20 * time.Millisecond)
	}
	require.Equal(t, "COMPLETED", task().Status)
}

// ownerOrLeader returns the node that owns the queue from.fifo, or else the one that leads.
func (c *cluster) ownerOrLeader(owner bool) (role string, node int) {
	role = "leader"
	if owner {
		role = "owner"
	}
	c.each(1, func(int, sqsclient.Client) error {
		e, err := c.api.Emitter(c.t.Context(), "from", "queue")
		name := e.Ledger.Owner
		if !owner {
			status, failed := c.api.Cluster(c.t.Context())
			name, err = status.Leader, failed
		}
		node = slices.IndexFunc(c.Nodes, func(n *testcluster.Node) bool { return n.ID == name })
		if node < 0 {
			return fmt.Errorf("no %s: %w", role, err)
		}
		return nil
	})
	return role, node
}
