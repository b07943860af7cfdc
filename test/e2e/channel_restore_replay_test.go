package e2e

import (
	"bytes"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testbucket"
	"penstock/internal/testkit/wait"
)

// restorable is one node with a continuous backup, and the destination of its channel "shop".
type restorable struct {
	t   *testing.T
	g   *group
	url string

	mu      sync.Mutex
	arrived []string // PATH ID
}

func startRestorable(t *testing.T) *restorable {
	r := &restorable{t: t}
	r.g = startGroup(t, options{
		Size:     1,
		Single:   true,
		Env:      testbucket.Env,
		Settings: backupTo(testbucket.InMemory(t), "log_every: 200ms"),
	})

	destination := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.arrived = append(r.arrived, req.URL.Path+" "+req.Header.Get("ce-id"))
	}))
	t.Cleanup(destination.Close)
	r.url = destination.URL
	return r
}

func (r *restorable) penstock(stdin string, args ...string) {
	r.t.Helper()
	var stderr bytes.Buffer
	cmd := command(append(args, "--addr", r.g.nodes[0].HTTP)...)
	cmd.Env = append(os.Environ(), testbucket.Env...)
	cmd.Stdin = strings.NewReader(stdin)
	cmd.Stderr = &stderr
	require.NoError(r.t, cmd.Run(), "%v: %s", args, &stderr)
}

// apply gives the channel these lines, in which URL stands for the destination.
func (r *restorable) apply(lines ...string) {
	text := "channels:\n  - name: shop\n    semantics: at-least-once\n    order: none\n    " + strings.Join(lines, "\n    ") + "\n"
	r.penstock(strings.ReplaceAll(text, "URL", r.url), "channel", "apply", "-f", "-", "--yes")
}

func (r *restorable) deleteAndRestore() {
	waitSaved(r.t, r.g)
	require.NoError(r.t, errorOf(r.g.client().DeleteChannel(r.t.Context(), "shop", client.DeleteOptions{Discard: true})))
	r.penstock("", "channel", "restore", "shop", "--config", r.g.nodes[0].Config, "--directory", r.t.TempDir())
}

// arrivals waits until nothing is pending.
func (r *restorable) arrivals() []string {
	wait.For(r.t, "nothing is pending", func() error {
		ledger, err := r.g.client().Ledger(r.t.Context(), "shop")
		for _, e := range ledger.Emitters {
			if e.Pending > 0 {
				return fmt.Errorf("%+v", e)
			}
		}
		return err
	})

	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Sorted(slices.Values(r.arrived))
}

// A restored event is addressed to the emitters at which it was pending, but that must not hide it from a replay to another one.
func TestAReplayToANewEmitterIncludesRestoredEvents(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	r := startRestorable(t)
	const old = `  - {name: old, kind: webhook, webhook: {url: "URL/old"}}`
	r.apply("emitters:", old)

	r.penstock("", "emitter", "pause", "shop/old")
	r.penstock(shopEvent("order", "k", "restored")+"\n", "send", "shop")
	r.deleteAndRestore()
	r.penstock("", "emitter", "resume", "shop/old")
	r.penstock(shopEvent("order", "k", "later")+"\n", "send", "shop")
	require.Equal(t, []string{"/old later", "/old restored"}, r.arrivals())

	r.apply("emitters:", old, `  - {name: new, kind: webhook, start: latest, webhook: {url: "URL/new"}}`)
	r.penstock("", "replay", "shop/new", "--since", "1h", "--yes", "--wait")
	require.Equal(t, []string{"/new later", "/new restored", "/old later", "/old restored"}, r.arrivals())
}

func TestARestoredEventWhoseFilterFailsStillHoldsItsKey(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	r := startRestorable(t)
	apply := func(filter string) {
		const file = `channels: [{name: shop, semantics: at-least-once, order: key,
  emitters: [{name: e, kind: webhook, filter: %q, webhook: {url: %q}}]}]`
		r.penstock(fmt.Sprintf(file, filter, r.url+"/e"), "channel", "apply", "-f", "-", "--yes")
	}

	apply("1 / (size(event.id) - 1) > 0") // fails for an id of one letter
	r.penstock(shopEvent("order", "k", "a")+"\n"+shopEvent("order", "k", "b")+"\n"+shopEvent("order", "k", "later")+"\n", "send", "shop")
	r.deleteAndRestore()

	wait.For(t, "the first event is parked again", func() error {
		ledger, err := r.g.client().Ledger(t.Context(), "shop")
		if err == nil && ledger.Emitters[0].Parked == 0 {
			return fmt.Errorf("%+v", ledger.Emitters[0])
		}
		return err
	})

	apply("event.id != 'b'")
	require.Equal(t, []string{"/e a", "/e later"}, r.arrivals())
}
