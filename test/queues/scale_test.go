package queues

import (
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"penstock/internal/testkit/sqsclient"
	"penstock/internal/testkit/systems"
)

// These tests have their full sizes with PENSTOCK_FULL=1. They print their times, and do not judge them.

type in = sqsclient.In

func sized(short, full int) int {
	if os.Getenv("PENSTOCK_FULL") == "1" {
		return full
	}
	return short
}

func noise(bytes int) string {
	b := make([]byte, bytes/4*3)
	rand.Read(b)
	return base64.StdEncoding.EncodeToString(b)
}

// patiently retries a request at the next node, as an SDK behind a load balancer does.
func (c *cluster) patiently(node int, try func(sqsclient.Client) error) (err error) {
	for id, end := rand.Text(), time.Now().Add(time.Minute); time.Now().Before(end); node++ {
		client := c.at(node)
		client.Invocation = id
		if err = try(client); err == nil {
			break
		}
		time.Sleep(50 * time.Millisecond)
	}
	return err
}

// each makes n requests, 32 at a time.
func (c *cluster) each(n int, request func(i int, q sqsclient.Client) error) {
	c.t.Helper()
	all, ctx := errgroup.WithContext(c.t.Context())
	all.SetLimit(32)
	for i := 0; i < n && ctx.Err() == nil; i++ {
		all.Go(func() error { return c.patiently(i, func(q sqsclient.Client) error { return request(i, q) }) })
	}
	require.NoError(c.t, all.Wait())
}

func (c *cluster) call(action string, parameters in) (out sqsclient.Out) {
	c.each(1, func(_ int, q sqsclient.Client) (err error) {
		out, err = q.Call(c.t.Context(), action, parameters)
		return err
	})
	return out
}

func (c *cluster) send(n, batch int, body string, delay int) {
	c.each(n/batch, func(_ int, q sqsclient.Client) error {
		return q.Each(c.t.Context(), "SendMessage", batch, func(int) in { return in{"MessageBody": body, "DelaySeconds": delay} })
	})
}

// leaseAll receives for 12 hours until the queue is empty. It keeps only the handles.
func (c *cluster) leaseAll() (all []sqsclient.Message) {
	var mu sync.Mutex
	c.each(32, func(_ int, q sqsclient.Client) error {
		for {
			out, err := q.Call(c.t.Context(), "ReceiveMessage", in{"MaxNumberOfMessages": 10, "VisibilityTimeout": 43200})
			if len(out.Messages) == 0 {
				return err
			}
			mu.Lock()
			for _, m := range out.Messages {
				all = append(all, sqsclient.Message{ReceiptHandle: m.ReceiptHandle})
			}
			mu.Unlock()
		}
	})
	return all
}

func (c *cluster) deleteAll(all []sqsclient.Message) {
	batches := slices.Collect(slices.Chunk(all, 10))
	c.each(len(batches), func(i int, q sqsclient.Client) error { return q.Delete(c.t.Context(), batches[i]...) })
}

// passes sends one message, which must be the next that a worker gets.
func (c *cluster) passes(what string) {
	began := time.Now()
	c.send(1, 1, "new", 0)
	got := c.call("ReceiveMessage", in{"WaitTimeSeconds": 20, "MaxNumberOfMessages": 10}).Messages
	c.t.Logf("%s: a new message was received after %v", what, time.Since(began).Round(time.Millisecond))
	require.Len(c.t, got, 1)
	require.Equal(c.t, "new", got[0].Body)
	c.deleteAll(got)
}

func (c *cluster) peakMiB() (most int) {
	for _, n := range c.Nodes {
		status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", n.Pid()))
		if found := regexp.MustCompile(`VmHWM:\s*(\d+)`).FindSubmatch(status); found != nil {
			kib, _ := strconv.Atoi(string(found[1]))
			most = max(most, kib>>10)
		}
	}
	require.Positive(c.t, most)
	return most
}

func TestManyLeasesOutliveTheKillOfTheirOwner(t *testing.T) {
	systems.Only(t)
	c, n := startCluster(t), sized(6000, 120_000)
	c.call("CreateQueue", nil)

	c.send(n, 10, noise(1024), 0)
	held := c.leaseAll()
	require.Equal(t, n, len(held))

	peak, owner := c.peakMiB(), c.ledger("q").Owner
	c.Node(owner).Kill()
	c.passes(fmt.Sprint("after the kill, with ", n, " leases"))

	require.Empty(t, c.leaseAll())
	c.deleteAll(held)
	require.EqualValues(t, n+1, c.ledger("q").Delivered)

	peak = max(peak, c.peakMiB())
	t.Logf("the largest node has used %d MiB", peak)
	if systems.Full() {
		require.LessOrEqual(t, peak, 512)
	}
}

func TestNeitherLargeLeasesNorDelayedMessagesHoldANewOneBack(t *testing.T) {
	systems.Only(t)
	c, large, delayed := startCluster(t), sized(200, 1000), sized(70_000, 1_000_000)
	c.call("CreateQueue", nil)
	c.send(large, 1, noise(256<<10), 0)
	require.Equal(t, large, len(c.leaseAll()))
	c.send(delayed, 10, "later", 900)
	c.passes(fmt.Sprintf("behind %d leases of 256 KiB and %d delayed messages", large, delayed))
	t.Logf("the largest node has used %d MiB", c.peakMiB())
}

func TestOneLongLeaseDoesNotFillTheLog(t *testing.T) {
	systems.Only(t)
	const limit, size, round = 64 << 20, 64 << 10, 64
	const spareBytes = 4 << 20 // spare segments do not count for the limit
	c := startCluster(t, "PENSTOCK_WAL_MAX_BYTES=64MiB", "PENSTOCK_WAL_SEGMENT_BYTES=1MiB")
	c.call("CreateQueue", nil)
	c.send(1, 1, "kept", 0)
	kept := c.leaseAll()[0]

	// Pass more through the queue than the log can hold. A node whose snapshots are slow still stores what the others
	// accept, so it may exceed its limit for a while, but it must get back below it without further traffic.
	withinLimit := func(t *assert.CollectT) { require.LessOrEqual(t, c.largestLog(t), int64(limit+spareBytes)) }
	for range sized(2, 10) * limit / size / round {
		c.send(round, 1, noise(size), 0)
		c.deleteAll(c.leaseAll())
		require.EventuallyWithT(t, withinLimit, time.Minute, 10*time.Millisecond, "a log stays above wal.max_bytes")
	}

	c.passes("behind the long lease")
	c.call("ChangeMessageVisibility", in{"ReceiptHandle": kept.ReceiptHandle})
	require.Equal(t, "kept", c.call("ReceiveMessage", nil).Messages[0].Body)
}

func (c *cluster) largestLog(t require.TestingT) (most int64) {
	for _, n := range c.Nodes {
		files, err := os.ReadDir(filepath.Join(n.DataDir, "wal"))
		require.NoError(t, err)
		sum := int64(0)
		for _, f := range files {
			if info, err := f.Info(); err == nil {
				sum += info.Size()
			}
		}
		most = max(most, sum)
	}
	return most
}

func TestARollingRestartUnderLoadDuplicatesNoMessage(t *testing.T) {
	systems.Only(t)
	c, ctx := startCluster(t), t.Context()
	c.call("CreateQueue", nil)

	var sent, received atomic.Uint64
	var done atomic.Bool
	var workers errgroup.Group
	for i := range 9 {
		workers.Go(func() (err error) {
			for end := time.Now().Add(3 * time.Minute); err == nil && time.Now().Before(end) && (!done.Load() || received.Load() < sent.Load()); {
				if !done.Load() {
					sent.Add(1)
					err = c.patiently(i, func(q sqsclient.Client) error {
						return q.Each(ctx, "SendMessage", 1, func(int) in { return in{"MessageBody": "a"} })
					})
				}
				out, _ := c.at(i).Call(ctx, "ReceiveMessage", in{"MaxNumberOfMessages": 10, "WaitTimeSeconds": 1})
				received.Add(uint64(len(out.Messages)))
				err = errors.Join(err, c.patiently(i+1, func(q sqsclient.Client) error { return q.Delete(ctx, out.Messages...) }))
			}
			return err
		})
	}

	for _, n := range c.Nodes {
		time.Sleep(time.Second)
		require.Zero(t, n.Terminate())
		n.Start()
		c.WaitReady()
	}
	done.Store(true)
	require.NoError(t, workers.Wait())

	row, n := c.ledger("q"), sent.Load()
	t.Logf("%d messages", n)
	require.EqualValues(t, n, row.Accepted)
	require.EqualValues(t, n, received.Load())
	require.EqualValues(t, n, row.Delivered)
}
