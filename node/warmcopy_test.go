package node

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/sqsclient"
	"penstock/internal/testkit/systems"
	"penstock/node/storage"
)

var secondRegion = netip.MustParseAddr("127.0.0.2")

// addWarmCopy joins a node without a vote. Each message to or from it takes up to 150 ms. No producer uses it.
func (p *pilot) addWarmCopy() *pilotNode {
	p.net.Delay(loopback, secondRegion, 150*time.Millisecond)
	p.net.Delay(secondRegion, loopback, 150*time.Millisecond)
	c := p.nodes[1].cfg
	c.Node.ID, c.Node.DataDir, c.Node.SQS = "copy", p.t.TempDir(), ""
	c.Node.HTTP, c.Node.Raft, c.Node.Gossip = "127.0.0.2:7070", "127.0.0.2:7071", "127.0.0.2:7072"
	n := &pilotNode{cfg: c}
	p.start(n)
	require.Eventually(p.t, func() bool {
		code, _ := p.call(context.Background(), "POST /v1/cluster/members", sqsclient.Token, `{"id":"copy"}`)
		return code == http.StatusOK
	}, time.Minute, time.Second)
	p.awaitStatus(time.Minute, "joined", func(s apitype.Status) bool { return len(s.Nodes) == 4 && len(s.Findings) == 0 })
	return n
}

func (p *pilot) cutOffSecondRegion() (heal func()) {
	there, back := p.net.Cut(loopback, secondRegion), p.net.Cut(secondRegion, loopback)
	return func() { there(); back() }
}

// sendMarked sends 50 orders, and returns their marks and the longest wait for an acknowledgement.
func (p *pilot) sendMarked(prefix string) (marks []string, slowest time.Duration) {
	for i := range 50 {
		mark, began := fmt.Sprintf("%s-%03d", prefix, i), time.Now()
		code, text := p.call(context.Background(), "POST /v1/channels/orders/events", shopToken, `{"cents":5000,"mark":"`+mark+`"}`)
		require.Equal(p.t, http.StatusOK, code, text)
		marks, slowest = append(marks, mark), max(slowest, time.Since(began))
		time.Sleep(100 * time.Millisecond)
	}
	return marks, slowest
}

func TestWarmCopyCostsTheVotersNothingAndItsLagIsNamed(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	withPilot(t, 3, nil, func(t *testing.T, p *pilot) {
		_, alone := p.sendMarked("alone")
		defer p.addWarmCopy().stop()
		_, distant := p.sendMarked("distant")
		require.Less(t, distant, alone+20*time.Millisecond)

		var heal func()
		p.suffer(failureNamedWithin, trouble{
			begin: func(p *pilot) {
				heal = p.cutOffSecondRegion()
				_, cutOff := p.sendMarked("cut-off")
				require.Less(t, cutOff, alone+20*time.Millisecond)
			},
			fix:      func(*pilot) { heal() },
			kind:     "nonvoter-behind",
			severity: apitype.Warning,
			says:     []string{"copy has no vote"},
		})

		p.killNode(2)
		time.Sleep(30 * time.Second) // its emitters move meanwhile
		s := p.status()
		warm := s.Nodes[slices.IndexFunc(s.Nodes, func(n apitype.Node) bool { return n.ID == "copy" })]
		require.Equal(t, apitype.NodeReady, warm.State)
		require.False(t, warm.Voter, "it does not take the place of a dead voter")
		require.Zero(t, warm.Owns)
	})
}

func TestWarmCopyDeliversAfterAllVotersAreLost(t *testing.T) {
	t.Parallel()
	withPilot(t, 3, nil, func(t *testing.T, p *pilot) {
		warm := p.addWarmCopy()
		defer func() { warm.stop() }()
		billingResponds(503, "later")(p)
		marks, _ := p.sendMarked("pending")
		time.Sleep(2 * time.Second) // the most that this distance may lose
		for i := range p.nodes {
			p.killNode(i)
		}
		time.Sleep(20 * time.Second)
		code, text := p.callNode(t.Context(), warm, "GET /v1/status", sqsclient.Token, "")
		require.Equal(t, http.StatusOK, code, text)
		var s apitype.Status
		require.NoError(t, json.Unmarshal([]byte(text), &s))
		require.Equal(t, "no-leader", s.Findings[0].Kind, "it does not take over by itself")

		var mu sync.Mutex
		var received strings.Builder
		p.change(func(w *world) {
			w.billing = func(_ http.ResponseWriter, r *http.Request) {
				mu.Lock()
				defer mu.Unlock()
				_, _ = io.Copy(&received, r.Body)
			}
		})
		warm.stop()
		report, err := storage.Recover(warm.cfg, storage.RecoverOptions{Do: true, NoPause: true, Reason: "the first region is lost"})
		require.NoError(t, err)
		require.Empty(t, report.Holes)
		warm.cfg.Cluster.Seeds = []string{warm.cfg.Node.Gossip}
		p.start(warm)
		require.Eventually(t, func() bool {
			mu.Lock()
			defer mu.Unlock()
			return !slices.ContainsFunc(marks, func(mark string) bool { return !strings.Contains(received.String(), mark) })
		}, 5*time.Minute, time.Second)
	})
}
