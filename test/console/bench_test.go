package console

import (
	"flag"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/wait"
)

var benchEvents = flag.Int("events", 10_000_000, "events in the log of BenchmarkPages; one in 50 becomes a dead letter")

// BenchmarkPages loads each page of a large cluster. It needs about three minutes and 3 GB of disk:
//
//	go test ./test/console -run '^$' -bench Pages -benchtime 3x
func BenchmarkPages(b *testing.B) {
	s := openShop(b, startCluster(b))
	refund := s.grow(b, *benchEvents)
	jar, _ := cookiejar.New(nil) // never fails
	tab := tab{&http.Client{Jar: jar}, consoleOf(s.Nodes[1])}
	response, err := tab.client.PostForm(tab.home+"login", url.Values{"token": {rootToken}})
	require.NoError(b, err)
	response.Body.Close()

	all := append(pages(refund, s.slowReplay(b, "order.refunded").ID), [2]string{"search", "events?channel=archive&type=none"})
	for _, page := range all {
		if page[0] == "missing" {
			continue
		}
		b.Run(page[0], func(b *testing.B) {
			var slowest time.Duration
			for b.Loop() {
				began := time.Now()
				require.NoError(b, tab.load(page[1]))
				slowest = max(slowest, time.Since(began))
			}
			b.ReportMetric(float64(slowest.Milliseconds()), "slowest-ms")
		})
	}
	for _, tabs := range []int{0, 10, 0, 10} {
		b.Run(fmt.Sprint("overviews=", tabs), func(b *testing.B) {
			before := s.cpu(b)
			for b.Loop() {
				tab.watch(b, tabs)
			}
			b.ReportMetric(100*(s.cpu(b)-before).Seconds()/b.Elapsed().Seconds(), "%core")
		})
	}
}

// grow gives the shop 500 emitters and that many events. It returns the last, which is a dead letter.
func (s *shop) grow(t testing.TB, events int) (refund apitype.SentEvent) {
	var emitters []string
	for i := range 16 {
		emitters = append(emitters, fmt.Sprintf(`{"name":"e%d","kind":"webhook","webhook":{"url":"URL/"}}`, i))
	}
	for i := range 31 {
		s.put(t, fmt.Sprint("tenant-", i), `"order":"none","emitters":[`+strings.Join(emitters, ",")+"]")
		s.send(t, fmt.Sprint("tenant-", i), "order.paid", "c-1", 1)
	}
	s.put(t, "archive", `"order":"none","retention":{"keep":"24h"}`)
	s.billingRejects.Store(true)
	for sent := 0; sent < events; sent += 50_000 {
		body := []byte(strings.Repeat(`{"order":"ord-48000","customer":"c-1041","amount":4990}`+"\n", 1000))
		for range 49 {
			s.retry(t, "fill the log", func() error {
				_, err := s.api.Send(t.Context(), "archive", body, "application/x-ndjson", client.SendOptions{})
				return err
			})
		}
		refund = s.send(t, "orders", "order.refunded", "c-1041", 1000)
		s.awaitEmitter(t, "orders", "billing", func(e apitype.Emitter) bool { return e.Ledger.Pending <= 2000 })
	}
	s.awaitEmitter(t, "orders", "billing", func(e apitype.Emitter) bool { return e.Ledger.Pending == 0 })
	wait.For(t, "the groups add up to the ledger", func() error {
		groups, err := s.api.Groups(t.Context(), apitype.Selector{})
		require.NoError(t, err)
		var sum uint64
		for _, g := range groups.Groups {
			sum += g.Events
		}
		status, err := s.api.Status(t.Context(), 0)
		if err == nil && (!groups.Complete || sum != status.Totals.Dead || sum != uint64(events/50)) {
			return fmt.Errorf("the groups have %d, and the ledger %d", sum, status.Totals.Dead)
		}
		return err
	})
	return refund
}

// tab asks for pages as a browser does, but draws nothing.
type tab struct {
	client *http.Client
	home   string
}

func (t tab) load(page string) error {
	response, err := t.client.Get(t.home + page)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	html, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK || (page != "login" && strings.HasSuffix(response.Request.URL.Path, "/login")) {
		return fmt.Errorf("%s: %s\n%s", page, response.Status, html)
	}
	return err
}

// watch keeps n overviews open for the time between two refreshes.
func (t tab) watch(b *testing.B, n int) {
	const refresh = 5 * time.Second
	var all sync.WaitGroup
	for i := range n {
		all.Go(func() {
			time.Sleep(refresh * time.Duration(i) / time.Duration(n))
			if err := t.load(""); err != nil {
				b.Error(err)
			}
		})
	}
	time.Sleep(refresh)
	all.Wait()
}

// cpu returns the time for which all nodes together have run. See proc_pid_stat(5).
func (c *cluster) cpu(t testing.TB) (sum time.Duration) {
	for _, p := range c.Nodes {
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", p.Pid()))
		require.NoError(t, err)
		var user, system time.Duration
		_, err = fmt.Sscan(strings.Join(strings.Fields(string(stat))[13:15], " "), &user, &system)
		require.NoError(t, err)
		sum += (user + system) * 10 * time.Millisecond
	}
	return sum
}
