package node

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/bubble"
	"penstock/internal/vfs/errfs"
	"penstock/node/config"
)

const (
	hooksPath    = "/v1/channels/hooks/inbound"
	hooksChannel = `{"semantics":"at-least-once","order":"none","inbound":{"scheme":"shared-secret","secret_header":"X-Token",` +
		`"secrets":["${env:PENSTOCK_SECRET_HOOKS}"]}}`
	rawWebhook = "POST " + hooksPath + " HTTP/1.1\r\nHost: localhost\r\nX-Token: open-sesame\r\nContent-Length: 7\r\n\r\n" + `{"n":1}`
)

// startWithHooks starts a single node with an inbound channel.
func startWithHooks(t *testing.T) *running {
	t.Setenv("PENSTOCK_SECRET_HOOKS", "open-sesame")
	cfg := single(t)
	cfg.Drain = config.Default().Drain

	r := start(t, cfg)
	code, body := r.request("PUT", "/v1/channels/hooks", "application/json", strings.NewReader(hooksChannel))
	require.Less(t, code, 300, body)
	return r
}

// exchange writes text to the connection, and reads a response.
func exchange(t *testing.T, c net.Conn, text string) *http.Response {
	t.Helper()
	_, err := io.WriteString(c, text)
	require.NoError(t, err)

	response, err := http.ReadResponse(bufio.NewReader(c), nil)
	require.NoError(t, err)
	_, err = io.Copy(io.Discard, response.Body)
	require.NoError(t, err)
	return response
}

func TestAStoppingNodeRefusesConnectionsAndFinishesTheWebhooksOnOpenOnes(t *testing.T) {
	for name, test := range map[string]struct {
		keptAlive bool
		sent      int           // bytes before the stop
		pause     time.Duration // from the stop to the rest
	}{
		"a new connection":        {pause: time.Second},
		"a kept-alive connection": {keptAlive: true, pause: time.Second},
		"half a header":           {sent: 20, pause: time.Second},
		"half a body":             {sent: len(rawWebhook) - 3, pause: 2 * uploadGrace},
	} {
		bubble.Run(t, name, func(t *testing.T) {
			r := startWithHooks(t)
			c := bubble.Dial(t, r.cfg.Node.HTTP)
			if test.keptAlive {
				require.False(t, exchange(t, c, rawWebhook).Close)
			}
			_, err := io.WriteString(c, rawWebhook[:test.sent])
			require.NoError(t, err)

			r.stop()
			time.Sleep(test.pause)
			_, err = bubble.Network(t).Dial(t.Context(), &net.Dialer{}, r.cfg.Node.HTTP)
			require.ErrorIs(t, err, syscall.ECONNREFUSED)

			require.Equal(t, http.StatusOK, exchange(t, c, rawWebhook[test.sent:]).StatusCode)
			require.NoError(t, r.wait())
			require.True(t, r.marker())
		})
	}
}

func TestAStalledWebhookNeitherGetsA503NorFailsTheDrain(t *testing.T) {
	for name, hurry := range map[string]bool{"at the limit": false, "after a second signal": true} {
		bubble.Run(t, name, func(t *testing.T) {
			r := startWithHooks(t)
			r.stop()
			require.NoError(t, r.wait())
			r.cfg.Drain /= 10
			r = start(t, r.cfg)

			c := bubble.Dial(t, r.cfg.Node.HTTP)
			_, err := io.WriteString(c, rawWebhook[:len(rawWebhook)-3])
			require.NoError(t, err)
			time.Sleep(time.Second)

			stopped := time.Now()
			r.stop()
			if hurry {
				close(r.hurry)
			}
			response, _ := io.ReadAll(c) // the connection may end with a reset
			require.Empty(t, string(response))
			require.Equal(t, hurry, time.Since(stopped) < webhookTimeout(r.cfg.Drain.Duration()))
			require.NoError(t, r.wait())
		})
	}
}

// The node takes no proposals after the handover, so a connection that stayed open could bring a webhook that it must reject.
func TestIdleConnectionsAreClosedBeforeTheHandover(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := startWithHooks(t)
		r.stop()
		require.NoError(t, r.wait())

		var conns []net.Conn
		r = runNodeWith(t, r.cfg, func(o *Options) {
			o.AwaitOthers = func(context.Context) {
				for i, c := range conns {
					assert.NoError(t, c.SetReadDeadline(time.Now().Add(time.Second)))
					_, err := c.Read(make([]byte, 1))
					assert.ErrorIs(t, err, io.EOF, "connection %d", i)
				}
			}
		}).awaitReady()

		for range 3 {
			conns = append(conns, bubble.Dial(t, r.cfg.Node.HTTP))
		}
		exchange(t, conns[0], rawWebhook)
		exchange(t, conns[1], "GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n")

		r.stop()
		require.NoError(t, r.wait())
	})
}

func TestAWebhookWaitsForAStartingNodeButNotForLong(t *testing.T) {
	for opening, want := range map[time.Duration]int{startHold / 2: http.StatusOK, time.Minute: http.StatusServiceUnavailable} {
		bubble.Run(t, opening.String(), func(t *testing.T) {
			r := startWithHooks(t)
			r.stop()
			require.NoError(t, r.wait())

			opened := time.Now().Add(opening)
			r = runOn(t, r.cfg, func(op errfs.Op) error {
				if filepath.Base(op.Path) == checkpointName {
					time.Sleep(time.Until(opened))
				}
				return nil
			})
			time.Sleep(time.Millisecond)

			sent := time.Now()
			require.Equal(t, want, exchange(t, bubble.Dial(t, r.cfg.Node.HTTP), rawWebhook).StatusCode)
			require.Less(t, time.Since(sent), startHold+time.Second)

			time.Sleep(time.Until(opened))
			r.awaitReady().stop()
			require.NoError(t, r.wait())
		})
	}
}

// Like nginx with its defaults, the sender goes on to the next node only if it cannot connect.
func TestARollingRestartLosesNoWebhookOfASenderThatNeverRetries(t *testing.T) {
	t.Setenv("PENSTOCK_SECRET_HOOKS", "open-sesame")
	withQuietCluster(t, 3, 0, func(*config.Config) {}, func(t *testing.T, c *quietCluster) {
		c.must("PUT /v1/channels/hooks", hooksChannel)

		send := func(n int) {
			for next := range c.nodes {
				url := "http://" + c.nodes[(n+next)%len(c.nodes)].cfg.Node.HTTP + hooksPath
				request, _ := http.NewRequest("POST", url, strings.NewReader(fmt.Sprint(n)))
				request.Header.Set("X-Token", "open-sesame")

				response, err := c.client.Do(request)
				if errors.Is(err, syscall.ECONNREFUSED) {
					continue
				}
				if assert.NoError(t, err) {
					text, _ := io.ReadAll(response.Body)
					assert.Equal(t, http.StatusOK, response.StatusCode, "%s", text)
					assert.NoError(t, response.Body.Close())
				}
				return
			}
			t.Errorf("no node takes webhook %d", n)
		}

		var senders sync.WaitGroup
		sent := 0
		sendFor := func(span, interval time.Duration) {
			for range span / interval {
				n := sent
				sent++
				senders.Go(func() { send(n) })
				time.Sleep(interval)
			}
		}

		// One of the nodes leads when it stops. The steps of a drain take only milliseconds here.
		for i, n := range c.nodes {
			var stopping sync.WaitGroup
			stopping.Go(n.stop)
			sendFor(100*time.Millisecond, time.Millisecond)
			stopping.Wait()

			c.startNode(i)
			sendFor(time.Second, 50*time.Millisecond)
			c.awaitReady(i)
		}
		senders.Wait()

		require.Contains(t, c.must("GET /v1/channels/hooks/ledger", ""), fmt.Sprintf(`"accepted":%d,`, sent))
	})
}
