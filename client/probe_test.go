package client

import (
	"fmt"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// clientWithDelays returns a client of the nodes n1:1 and n2:1, which respond to each request after its delay.
func clientWithDelays(t *testing.T, delay func(*http.Request) time.Duration) *Client {
	transport := inMemory(t, func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		if !sleep(r.Context(), delay(r)) {
			return
		}

		if r.URL.Path == "/readyz" {
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		fmt.Fprint(w, `{"events":[{}]}`)
	})

	c, err := New(Config{Addresses: []string{"n1:1", "n2:1"}, Transport: transport})
	noError(t, err)
	t.Cleanup(c.Close)
	return c
}

func TestAProducerLeavesANodeOnlyIfItHasVanished(t *testing.T) {
	const second, never = time.Second, time.Hour
	for name, test := range map[string]struct{ probe, first, other, want time.Duration }{
		"the node has vanished":              {probe: never, first: never, want: 2 * second},
		"the node is busy":                   {first: 9 * second, want: 9 * second},
		"the network is too slow for probes": {probe: 3 * second, first: 3 * second, other: 3 * second, want: 5 * second},
	} {
		synctest.Test(t, func(t *testing.T) {
			p := clientWithDelays(t, func(r *http.Request) time.Duration {
				switch {
				case r.URL.Path == "/readyz":
					return test.probe
				case r.Host == "n1:1":
					return test.first
				}
				return test.other
			}).Producer("c", "/s", ProducerOptions{})
			defer p.Close(ctx)

			began := time.Now()
			_, err := p.Send(ctx, Event{Type: "t"})
			noError(t, err)
			if took := time.Since(began); took != test.want {
				t.Errorf("%s: took %s, want %s", name, took, test.want)
			}
		})
	}
}

func TestWritesToAVanishedNodeShareAProbeAndEndAsUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var probes atomic.Int64
		c := clientWithDelays(t, func(r *http.Request) time.Duration {
			if r.URL.Path == "/readyz" {
				probes.Add(1)
			}
			if r.Host == "n1:1" {
				return time.Hour
			}
			return 0
		})
		write := func() error { return c.change(ctx, http.MethodPost, "/v1/any", nil, nil, nil) }

		var writers sync.WaitGroup
		for range 20 {
			writers.Go(func() {
				if err := write(); !Unknown(err) {
					t.Errorf("got %v, want an unknown outcome", err)
				}
			})
		}
		writers.Wait()

		if probes.Load() != 1 {
			t.Errorf("sent %d probes, want 1", probes.Load())
		}
		noError(t, write())
	})
}
