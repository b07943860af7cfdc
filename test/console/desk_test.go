package console

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/wait"
)

// desk is an operator's browser in front of a cluster. Each step makes a channel of its own, whose emitter is called out.
type desk struct {
	*shop
	b    *browser
	home string

	mu       sync.Mutex
	statuses map[string]int // with which the destination responds, by channel; 200 without one
	requests map[string]int // by channel
}

func openDesk(t *testing.T, c *cluster) *desk {
	d := &desk{shop: &shop{cluster: c}, b: startBrowser(t), statuses: map[string]int{}, requests: map[string]int{}}
	destination := httptest.NewServer(http.HandlerFunc(d.receive))
	t.Cleanup(destination.Close)

	d.url, d.home = destination.URL, consoleOf(d.Nodes[0])
	d.b.logIn(d.home, rootToken)
	return d
}

func (d *desk) receive(w http.ResponseWriter, r *http.Request) {
	_, _ = io.Copy(io.Discard, r.Body)
	channel := strings.TrimPrefix(r.URL.Path, "/")

	d.mu.Lock()
	defer d.mu.Unlock()
	d.requests[channel]++
	if status := d.statuses[channel]; status != 0 {
		http.Error(w, "the order has no currency", status)
	}
}

func (d *desk) respond(channel string, status int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.statuses[channel] = status
}

func (d *desk) received(channel string) int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.requests[channel]
}

// webhook creates a channel. settings are further fields of its emitter, each with a comma after it.
func (d *desk) webhook(t *testing.T, channel, order, settings string) {
	d.put(t, channel, fmt.Sprintf(`"order":%q,"emitters":[{"name":"out","kind":"webhook",%s"webhook":{"url":"URL/%s"}}]`, order, settings, channel))
}

// deliver sends n events, waits for their delivery, and returns the page of the last.
func (d *desk) deliver(t *testing.T, channel string, n int) string {
	before := d.ledger(t, channel).Delivered
	page := d.pageOf(channel, d.send(t, channel, "order.paid", "c-1", n))
	d.await(t, channel, func(l apitype.LedgerRow) bool { return l.Delivered == before+uint64(n) })
	return page
}

// reject makes a channel with n dead letters, and returns the page of the last. The destination accepts later requests.
func (d *desk) reject(t *testing.T, channel string, n int) string {
	d.webhook(t, channel, "none", "")
	d.respond(channel, http.StatusUnprocessableEntity)
	page := d.pageOf(channel, d.send(t, channel, "order.paid", "c-1", n))

	d.await(t, channel, func(l apitype.LedgerRow) bool { return l.Dead == uint64(n) })
	d.respond(channel, 0)
	return page
}

func (d *desk) pageOf(channel string, e apitype.SentEvent) string {
	return d.home + "event?channel=" + channel + "&position=" + e.Position.String()
}

func (d *desk) emitterPage(channel string) string {
	return d.home + "emitter?name=out&channel=" + channel
}

func (d *desk) ledger(t *testing.T, channel string) (row apitype.LedgerRow) {
	d.retry(t, "read the ledger", func() error {
		ledger, err := d.api.Ledger(t.Context(), channel)
		if err == nil {
			row = ledger.Emitters[0]
		}
		return err
	})
	return row
}

func (d *desk) await(t *testing.T, channel string, ok func(apitype.LedgerRow) bool) {
	t.Helper()
	wait.For(t, "the ledger of "+channel, func() error {
		if row := d.ledger(t, channel); !ok(row) {
			return fmt.Errorf("it is %+v", row)
		}
		return nil
	})
}

func (d *desk) jobsOf(t *testing.T, channel string) (n int) {
	jobs, err := d.api.Jobs(t.Context())
	require.NoError(t, err)

	for _, j := range jobs {
		if j.Channel == channel {
			n++
		}
	}
	return n
}

func (d *desk) pause(t *testing.T, channel string) {
	d.retry(t, "pause", func() error { return d.api.PauseEmitter(t.Context(), channel, "out", "") })
}
