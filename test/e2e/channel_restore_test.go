package e2e

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/sqsclient"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testbucket"
	"penstock/internal/testkit/wait"
)

// The short window lets two pending events share an id.
const shopChannel = `
channels:
  - name: shop
    semantics: at-least-once
    order: key
    on_key_failure: skip
    dedup: {window: 1s}
    emitters:
      - {name: hook, kind: webhook, types: [order], webhook: {url: "%[1]s/hook"}}
      - {name: reminder, kind: webhook, types: [reminder], delay: %[2]s, webhook: {url: "%[1]s/reminder"}}
      - {name: jobs, kind: queue, types: [job], queue: {name: jobs.fifo}}
`

const (
	shopProducers   = 4
	shopReminders   = 1100 // more than one batch of the restore
	shopTwins       = 2    // further reminders, which share an id
	shopMessages    = 30
	shopDeadLetters = 5
)

// shop is the channel of the test, with its producers and its destinations.
type shop struct {
	t     *testing.T
	g     *group
	api   *client.Client
	queue sqsclient.Client
	url   string

	slow atomic.Bool // The webhook is slower than the producers.

	mu        sync.Mutex
	arrived   map[string][]string // ids, by path and key
	acked     [shopProducers]int
	responses map[int]int
}

func (s *shop) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	id := r.Header.Get("ce-id")
	for name := range r.Header {
		assert.NotContains(s.t, strings.ToLower(name), "penstockqueue", "the marks of a copy")
	}

	s.mu.Lock()
	lane := r.URL.Path + "/" + r.Header.Get("ce-partitionkey")
	s.arrived[lane] = append(s.arrived[lane], id)
	s.mu.Unlock()

	if strings.HasPrefix(id, "bad") {
		w.WriteHeader(http.StatusBadRequest)
	} else if s.slow.Load() {
		time.Sleep(50 * time.Millisecond)
	}
}

func (s *shop) arrivals(lane string) []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.arrived[lane])
}

func (s *shop) penstock(addr, stdin string, args ...string) (string, error) {
	var stderr bytes.Buffer
	cmd := command(append(args, "--addr", addr)...)
	cmd.Env = slices.Concat(os.Environ(), testbucket.Env, []string{"PENSTOCK_TOKEN=" + sqsclient.Token})
	cmd.Stdin = strings.NewReader(stdin)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%v: %w: %s", args, err, &stderr)
	}
	return string(out), nil
}

func (s *shop) apply(delay string) {
	_, err := s.penstock(s.g.nodes[0].HTTP, fmt.Sprintf(shopChannel, s.url, delay), "channel", "apply", "-f", "-", "--yes")
	require.NoError(s.t, err)
}

func shopEvent(kind, key, id string) string {
	return fmt.Sprintf(`{"specversion":"1.0","source":"/%s/%s","type":%q,"partitionkey":%q,"id":%q,"data":{}}`, kind, key, kind, key, id)
}

func (s *shop) post(node int, events ...string) int {
	address := s.g.nodes[node%len(s.g.nodes)].HTTP
	request, _ := http.NewRequest(http.MethodPost, "http://"+address+"/v1/channels/shop/events", strings.NewReader("["+strings.Join(events, ",")+"]"))
	request.Header.Set("Content-Type", "application/cloudevents-batch+json")
	request.Header.Set("Authorization", "Bearer "+sqsclient.Token)
	response, err := http.DefaultClient.Do(request)
	if !assert.NoError(s.t, err) {
		return 0
	}
	defer response.Body.Close()
	_, _ = io.Copy(io.Discard, response.Body)
	return response.StatusCode
}

// produce sends the ids 0, 1, 2 and so on under one key, and repeats each until it is accepted.
func (s *shop) produce(ctx context.Context, producer int) {
	for next := 0; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
		status := s.post(producer, shopEvent("order", strconv.Itoa(producer), strconv.Itoa(next)))
		if status == http.StatusOK {
			next++
		}
		s.mu.Lock()
		s.responses[status]++
		s.acked[producer] = next
		s.mu.Unlock()
	}
}

func (s *shop) ackedTotal() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.responses[http.StatusOK]
}

func (s *shop) awaitMoreResponses(status, more int) {
	count := func() int {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.responses[status]
	}
	want := count() + more
	wait.For(s.t, fmt.Sprint("producers get ", status), func() error {
		if got := count(); got < want {
			return fmt.Errorf("%d of %d", got, want)
		}
		return nil
	})
}

// work receives and deletes n messages.
func (s *shop) work(n int) (all []sqsclient.Message) {
	wait.For(s.t, "the queue has messages", func() error {
		for len(all) < n {
			in := sqsclient.In{"WaitTimeSeconds": 1, "AttributeNames": []string{"All"}, "MessageAttributeNames": []string{"All"}}
			out, err := s.queue.Call(s.t.Context(), "ReceiveMessage", in)
			if err != nil || len(out.Messages) == 0 {
				return fmt.Errorf("%d of %d messages: %w", len(all), n, err)
			}
			require.NoError(s.t, s.queue.Delete(s.t.Context(), out.Messages...))
			all = append(all, out.Messages...)
		}
		return nil
	})
	return all
}

// dueTimes returns those of the reminders, once the owner lists them all.
func (s *shop) dueTimes() (due []string) {
	wait.For(s.t, "all reminders are delayed", func() error {
		delayed, err := s.api.Delayed(s.t.Context(), "shop", client.DelayedFilter{Emitter: "reminder", Limit: 2 * shopReminders})
		if err != nil || len(delayed) != shopReminders+shopTwins {
			return fmt.Errorf("%d reminders: %w", len(delayed), err)
		}
		for _, d := range delayed {
			due = append(due, d.DueAt.String())
		}
		return nil
	})
	return due
}

func startShop(t *testing.T, recipient string) *shop {
	tokens, err := sqsclient.WriteTokens(t.TempDir(), nil)
	require.NoError(t, err)
	backup := backupTo(startVersity(t), "log_every: 200ms, encrypt_to: ["+recipient+"]")
	g := newGroup(t, options{
		Env:      testbucket.Env,
		Token:    sqsclient.Token,
		Settings: backup + fmt.Sprintf("auth: {tokens: %q}\n", tokens),
	})
	sqs := launch.FreeAddr(t)
	g.nodes[0].Env = []string{"PENSTOCK_NODE_SQS=" + sqs}
	g.cluster.StartAll()

	s := &shop{
		t:         t,
		g:         g,
		api:       g.client(),
		queue:     sqsclient.Client{HTTP: http.DefaultClient, URL: "http://" + sqs, Queue: "jobs.fifo"},
		arrived:   map[string][]string{},
		responses: map[int]int{},
	}
	destination := httptest.NewServer(s)
	t.Cleanup(destination.Close)
	s.url = destination.URL
	s.apply("1h")
	return s
}

// fill adds the dead letters, the reminders and the messages. It returns the ids of the messages.
func (s *shop) fill() (messageIDs []string) {
	var events []string
	for i := range shopDeadLetters {
		events = append(events, shopEvent("order", "bad", fmt.Sprint("bad", i)))
	}
	for i := range shopReminders {
		events = append(events, shopEvent("reminder", strconv.Itoa(i%100), strconv.Itoa(i/100)))
	}
	require.Equal(s.t, http.StatusOK, s.post(0, events...))

	wait.For(s.t, "the id is accepted again", func() error {
		require.Equal(s.t, http.StatusOK, s.post(0, shopEvent("reminder", "twins", "twin")))
		if channel, err := s.api.Channel(s.t.Context(), "shop"); int(channel.Accepted) < len(events)+shopTwins {
			return fmt.Errorf("%d events: %w", channel.Accepted, err)
		}
		return nil
	})

	for i := range shopMessages {
		out, err := s.queue.Call(s.t.Context(), "SendMessage", sqsclient.In{
			"MessageBody":            strconv.Itoa(i),
			"MessageGroupId":         "group",
			"MessageDeduplicationId": fmt.Sprint("dedup", i),
			"MessageAttributes":      sqsclient.In{"tenant": sqsclient.In{"DataType": "String", "StringValue": fmt.Sprint("tenant", i)}},
		})
		require.NoError(s.t, err)
		messageIDs = append(messageIDs, out.MessageID)
	}

	wait.For(s.t, "the dead letters exist", func() error {
		if letters, err := s.api.DeadLetters(s.t.Context(), client.DeadLetterFilter{}); len(letters) != shopDeadLetters {
			return fmt.Errorf("%d dead letters: %w", len(letters), err)
		}
		return nil
	})
	return messageIDs
}

// failingAfterOneBatch returns the address of a proxy that loses the response to the first batch of deliveries.
func failingAfterOneBatch(t *testing.T, node string) string {
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: node})
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.Header["X-Forwarded-For"] = nil // The proxy then adds none, so the caller stays a local admin.
		if !strings.HasSuffix(r.URL.Path, "/restore/events") {
			proxy.ServeHTTP(w, r)
			return
		}
		proxy.ServeHTTP(httptest.NewRecorder(), r)
		w.WriteHeader(http.StatusBadRequest)
	}))
	t.Cleanup(server.Close)
	return server.Listener.Addr().String()
}

type restoreReport struct {
	Total, Earlier int
	DeadLetterFile string `json:"dead_letter_file"`
	Emitters       []struct {
		Name     string
		Restored int
	}
}

func TestChannelRestoreBringsBackEveryPendingDeliveryUnderLoad(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	identity, err := age.GenerateHybridIdentity()
	require.NoError(t, err)
	dir := t.TempDir()
	key := filepath.Join(dir, "key.txt")
	require.NoError(t, os.WriteFile(key, []byte(identity.String()), 0o600))

	s := startShop(t, identity.Recipient().String())
	follower := s.g.follower()
	restore := func(addr string, flags ...string) (report restoreReport, err error) {
		args := []string{"channel", "restore", "shop", "--config", follower.Config, "--identity", key, "--directory", dir, "-o", "json"}
		out, err := s.penstock(addr, "", append(args, flags...)...)
		if err != nil {
			return report, err
		}
		return report, json.Unmarshal([]byte(out), &report)
	}

	messageIDs := s.fill()
	const worked = 10
	s.work(worked)
	dueBefore := s.dueTimes()

	// Delete the channel while events come in and go out.
	s.slow.Store(true)
	ctx, stop := context.WithCancel(t.Context())
	var producers sync.WaitGroup
	defer producers.Wait()
	defer stop()
	for i := range shopProducers {
		producers.Go(func() { s.produce(ctx, i) })
	}
	s.awaitMoreResponses(http.StatusOK, 300)
	ledger, err := s.api.Ledger(t.Context(), "shop")
	require.NoError(t, err)
	require.NoError(t, errorOf(s.api.DeleteChannel(t.Context(), "shop", client.DeleteOptions{Discard: true})))
	s.awaitMoreResponses(http.StatusNotFound, shopProducers)
	s.slow.Store(false)

	preview, err := restore(follower.HTTP, "--dry-run")
	require.NoError(t, err)
	_, err = s.api.Channel(t.Context(), "shop")
	require.True(t, client.NotFound(err), "a dry run creates nothing: %v", err)
	ackedBefore := s.ackedTotal()
	badBefore := s.arrivals("/hook/bad") // A scheduled replay may have added to them.

	// An interrupted restore keeps producers waiting, and the next run continues it.
	_, err = restore(failingAfterOneBatch(t, follower.HTTP))
	require.ErrorContains(t, err, "until you run this command again")
	s.awaitMoreResponses(http.StatusServiceUnavailable, shopProducers)

	report, err := restore(follower.HTTP)
	require.NoError(t, err)
	require.Equal(t, preview.Emitters, report.Emitters)
	require.Equal(t, 1000, report.Earlier)
	require.Positive(t, report.Emitters[0].Restored, "the webhook had a backlog")

	again, err := restore(follower.HTTP)
	require.NoError(t, err)
	require.Equal(t, report.Total, again.Earlier)
	s.awaitMoreResponses(http.StatusOK, 40)
	stop()
	producers.Wait()

	for i, m := range s.work(shopMessages - worked) {
		i += worked
		require.Equal(t, strconv.Itoa(i), m.Body)
		require.Equal(t, messageIDs[i], m.MessageID)
		require.Equal(t, "group", m.Attributes["MessageGroupId"])
		require.Equal(t, fmt.Sprint("dedup", i), m.Attributes["MessageDeduplicationId"])
		require.Equal(t, fmt.Sprint("tenant", i), m.MessageAttributes["tenant"]["StringValue"])
	}

	// The reminders have kept their times. Without the delay, they arrive now.
	require.Equal(t, dueBefore, s.dueTimes())
	s.apply("0s")
	wait.For(t, "nothing is pending", func() error {
		ledger, err := s.api.Ledger(t.Context(), "shop")
		for _, e := range ledger.Emitters {
			if e.Pending > 0 {
				return fmt.Errorf("%+v", e)
			}
		}
		return err
	})
	for key := range 100 {
		require.Equal(t, countTo(shopReminders/100), s.arrivals(fmt.Sprint("/reminder/", key)))
	}
	require.Len(t, s.arrivals("/reminder/twins"), shopTwins)

	// An emitter does not wait for the commit of an outcome, so a key may step back once, to its first open delivery.
	var orders, repeated int
	for producer, acked := range s.acked {
		arrived := s.arrivals(fmt.Sprint("/hook/", producer))
		want := countTo(acked)
		twice := len(arrived) - acked
		require.GreaterOrEqual(t, twice, 0)

		inOrder := 0
		for inOrder < acked && arrived[inOrder] == want[inOrder] {
			inOrder++
		}
		require.GreaterOrEqual(t, inOrder, twice)
		require.Equal(t, slices.Concat(want[:inOrder], want[inOrder-twice:]), arrived)
		orders += acked
		repeated += twice
	}

	// The ledger from just before the deletion bounds what may be restored, and so what may be repeated.
	committed := int(ledger.Emitters[0].Delivered)
	require.Positive(t, committed)
	require.LessOrEqual(t, report.Emitters[0].Restored, ackedBefore-committed)

	letters, err := os.ReadFile(report.DeadLetterFile)
	require.NoError(t, err)
	require.Equal(t, shopDeadLetters, bytes.Count(letters, []byte(`"id":"bad`)))
	require.Equal(t, badBefore, s.arrivals("/hook/bad"))

	trail, err := s.api.AuditPage(t.Context(), client.AuditOptions{Action: "channel.restore-finish", Result: "success"})
	require.NoError(t, err)
	require.Len(t, trail.Records, 1)

	t.Logf("restored %+v; of %d orders before the deletion, %d were in the ledger as delivered; all %d arrived, %d of them twice; responses %v",
		report.Emitters, ackedBefore, committed, orders, repeated, s.responses)
}

func countTo(n int) (ids []string) {
	for i := range n {
		ids = append(ids, strconv.Itoa(i))
	}
	return ids
}
