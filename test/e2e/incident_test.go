package e2e

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/testcluster"
	"penstock/internal/testkit/wait"
)

// follow waits until the status has a finding that matches, and returns the command that the finding prints.
func (g *group) follow(finding string) []string {
	g.t.Helper()
	return strings.Fields(g.awaitOutput(finding+`.*\n(?:  \S.*\n)*    penstock (.*)\n`, "status")[1])
}

// The user knows only "penstock status", and types what it prints.
func TestTheFirstCommandNamesTheCauseAndItsAdviceFixesIt(t *testing.T) {
	t.Parallel()
	g := startGroup(t, options{Size: 1, Single: true})
	var fixed atomic.Bool
	billing := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("ce-type") == "order.refunded" && !fixed.Load() {
			http.Error(w, "currency is required", http.StatusUnprocessableEntity)
		}
	}))
	t.Cleanup(billing.Close)
	crm := startReceiver(t)
	crm.close()
	const rarely = `"retry":{"backoff":{"min":"1h","max":"1h"}},"dead_letter":{"max_retries":0}` // so that nothing fixes itself
	for name, declared := range map[string]string{
		"leads":  string(channelSpec("leads", "", webhookEmitter("crm", crm.url(), ""))),
		"orders": string(channelSpec("orders", "", webhookEmitter("billing", billing.URL, rarely))),
		"keyed":  strings.Replace(string(channelSpec("keyed", "", webhookEmitter("billing", billing.URL, rarely))), `"none"`, `"key"`, 1),
	} {
		_, err := g.client().PutChannel(t.Context(), name, []byte(declared), client.PutOptions{})
		require.NoError(t, err)
		var events []string
		for i := range 36 { // each of 12 keys has a refund between two other events
			events = append(events, fmt.Sprintf(`{"specversion":"1.0","id":"%d","source":"/shop","type":"order.%s","partitionkey":"k%d"}`,
				i, []string{"created", "refunded", "closed"}[i/12], i%12))
		}
		sendByID(t, g.client(), name, []byte("["+strings.Join(events, ",")+"]"))
	}

	const cause = `.*\n.*422 Unprocessable Entity “currency is required”`
	rejected := g.follow(`orders/billing (?:rejects events|has 12 dead letters)` + cause + `.*\n  12 events`)
	parked := g.follow(`keyed/billing has 12 parked keys` + cause)
	down := g.follow(`leads/crm has been down.*\n.*connection refused`)
	g.run(1, "", "status", "--check")
	g.run(1, "", "emitter", "test", "leads/crm")
	g.run(1, "", "dlq", "replay", "keyed", "--wait", "--yes")

	fixed.Store(true)
	crm.listen()
	g.run(0, "", append(rejected, "--yes")...)
	g.run(0, "", append(parked, "--yes")...)
	g.run(0, "", append(down, "--wait=50s")...)
	for _, name := range []string{"leads", "orders", "keyed"} {
		require.EqualValues(t, 36, waitDelivered(t, g.client(), name).Emitters[0].Delivered, name)
	}
	wait.For(t, "no finding about an emitter", func() error {
		if out, _ := g.run(0, "", "status"); regexp.MustCompile(`(critical|warning): \w+/`).MatchString(out) {
			return fmt.Errorf("%s", out)
		}
		return nil
	})
}

func TestTheDemoFailsAndItsPrintedCommandsFixIt(t *testing.T) {
	t.Parallel()
	port, log := freePortBase(t), filepath.Join(t.TempDir(), "log")
	hints, err := os.Create(log)
	require.NoError(t, err)
	defer hints.Close()
	dev := command("dev", "--demo", "--nodes", "1", "--data", t.TempDir(), "--port-base", port)
	dev.Stderr = hints
	require.NoError(t, dev.Start())
	t.Cleanup(func() { _ = dev.Process.Kill(); _ = dev.Wait() })
	var guide []string
	wait.For(t, "the demo's guide", func() error {
		text := testcluster.Tail(log, 1<<20)
		if guide = regexp.MustCompile(`(?s)console: http://(\S+)/console\n.*curl -X POST (\S+/fix)\n.*?penstock (dlq replay[^\n]*)\n`).FindStringSubmatch(text); guide == nil {
			return fmt.Errorf("%s", text)
		}
		return nil
	})
	g := &group{t: t, nodes: []*process{{Node: &testcluster.Node{HTTP: guide[1]}}}}
	g.awaitOutput(`orders/billing .*\n.*refunds are not enabled`, "status")

	response, err := http.Post(guide[2], "", nil)
	require.NoError(t, err)
	_, _ = io.Copy(io.Discard, response.Body)
	require.NoError(t, response.Body.Close())
	out, _ := g.run(0, "", strings.Fields(guide[3]+" --yes")...)
	require.Regexp(t, `PENDING\n\d+ +[1-9]\d* +0 `, out)

	require.NoError(t, dev.Process.Signal(syscall.SIGTERM))
	require.NoError(t, dev.Wait())
}
