package node

import (
	"context"
	"fmt"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/systems"
	"penstock/node/dispatch/owner"
	"penstock/node/dispatch/routing"
	"penstock/node/storage/logread"
)

// freezer makes calls hang without an error, from when it is frozen until the test ends.
type freezer struct {
	frozen atomic.Bool
	thawed chan struct{}
}

func (f *freezer) pass() {
	if f.frozen.Load() {
		<-f.thawed
	}
}

type frozenLog struct {
	logread.Log
	*freezer
}

func (l frozenLog) GetLog(index uint64, out *raft.Log) error {
	l.pass()
	return l.Log.GetLog(index, out)
}

type frozenProposals struct {
	owner.Cluster
	*freezer
}

func (c frozenProposals) Propose(ctx context.Context, command []byte) ([]byte, error) {
	c.pass()
	return c.Cluster.Propose(ctx, command)
}

type frozenOutput struct{ *freezer }

func (w frozenOutput) Write(p []byte) (int, error) {
	w.pass()
	return len(p), nil
}

func TestStatusReportsAFrozenEmitterWhateverHasStopped(t *testing.T) {
	systems.Only(t)
	parts := map[string]func(*freezer, *Node, *owner.Deps, *routing.Deps){
		"reader": func(f *freezer, n *Node, runners *owner.Deps, _ *routing.Deps) {
			runners.Reader = logread.New(frozenLog{readableLog{n.wal, n.cluster}, f}, n.machine, n.storage.Memory.ReadCache)
		},
		"verdicts": func(f *freezer, n *Node, _ *owner.Deps, router *routing.Deps) {
			router.Cluster = frozenProposals{n.cluster, f}
		},
		"sender": func(f *freezer, _ *Node, runners *owner.Deps, _ *routing.Deps) {
			runners.Sinks.Stdout = frozenOutput{f}
		},
		"outcomes": func(f *freezer, n *Node, runners *owner.Deps, _ *routing.Deps) {
			runners.Cluster = frozenProposals{n.cluster, f}
		},
	}
	timings := []struct {
		name, keys string
		delay      time.Duration
	}{
		{"at once", "", 0},
		{"delay", `"delay":"10m",`, 10 * time.Minute},
		{"deliver_at", `"deliver_at":"data.at",`, 0},
	}

	for part, wrap := range parts {
		for _, timing := range timings {
			t.Run(part+"/"+timing.name, func(t *testing.T) {
				t.Parallel()
				bubble.Test(t, func(t *testing.T) {
					f := &freezer{thawed: make(chan struct{})}
					r := runNodeWith(t, single(t), func(opts *Options) {
						opts.interceptDispatch = func(n *Node, runners *owner.Deps, router *routing.Deps) { wrap(f, n, runners, router) }
					}).awaitReady()
					defer func() {
						close(f.thawed)
						r.stop()
						require.NoError(t, r.wait())
					}()
					ask[apitype.Applied](r, "PUT /v1/channels/c", `{"semantics":"at-least-once","order":"none","emitters":[{`+timing.keys+
						`"name":"e","kind":"stdout","concurrency":1,"filter":"data.at != ''"}]}`)

					// With deliver_at, this event stays delayed, which must not hide the next one.
					ask[any](r, "POST /v1/channels/c/events", dueIn(24*time.Hour))
					time.Sleep(timing.delay + time.Minute)
					require.Empty(t, ask[apitype.EmitterDetail](r, "GET /v1/emitters/c/e", "").Findings)

					f.frozen.Store(true)
					ask[any](r, "POST /v1/channels/c/events", dueIn(0))
					const lateAfter = 3 * time.Minute
					time.Sleep(timing.delay + lateAfter + 2*time.Minute)

					findings := ask[apitype.Status](r, "GET /v1/status", "").Findings
					t.Log(describeFindings(findings))
					require.NotEmpty(t, findings)
					require.Equal(t, "e", findings[0].Emitter)
					require.Equal(t, apitype.Critical, findings[0].Severity)
					require.NotNil(t, findings[0].Event)
				})
			})
		}
	}
}

func TestAFailoverWithOldRemindersRaisesNoFindingForTheirEmitter(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	withPilot(t, 3, nil, func(t *testing.T, p *pilot) {
		p.change(func(w *world) { w.shopIsDown, w.githubIsDown = true, true })
		p.must("PUT /v1/channels/later", `{"semantics":"at-least-once","order":"none","emitters":[
			{"name":"timed","kind":"webhook","deliver_at":"data.at","webhook":{"url":"http://127.0.0.1:8080/"}}]}`)
		for range 20 {
			p.must("POST /v1/channels/later/events", dueIn(29*24*time.Hour))
		}
		time.Sleep(10 * time.Minute) // far longer than late_after

		ownerOf := func(s apitype.Status) string {
			for _, e := range s.Emitters {
				if e.Channel == "later" {
					return e.Ledger.Owner
				}
			}
			return ""
		}
		first := ownerOf(p.status())
		for i, n := range p.nodes {
			if n.cfg.Node.ID == first {
				p.killNode(i)
			}
		}
		for range 60 {
			time.Sleep(5 * time.Second)
			for _, f := range p.status().Findings {
				require.NotEqual(t, "later", f.Channel, f.Title)
			}
		}
		require.NotEqual(t, first, ownerOf(p.status()))
	})
}

func TestAnEmitterUnderAPerMinuteLimitThatIsTooLowStaysCritical(t *testing.T) {
	systems.Only(t)
	withShop(t, "none", "", func(t *testing.T, s *shop) {
		var taken [60]atomic.Int64 // by the minute
		s.respondWith(func(w http.ResponseWriter, _, _ string) {
			if now := time.Now(); taken[now.Minute()].Add(1) > 120 {
				w.Header().Set("Retry-After", fmt.Sprint(60-now.Second()))
				w.WriteHeader(http.StatusTooManyRequests)
			}
		})

		s.sellFor(12 * time.Minute)
		for range 36 {
			s.sellFor(5 * time.Second)
			require.NotContains(t, s.finds("emitter-behind", apitype.Critical, apitype.EmitterBehind), "catching up")
		}
	})
}

func TestAFindingNamesTheEventThatBlocksAKey(t *testing.T) {
	withShop(t, "key", `"late_after":"40s",`, func(t *testing.T, s *shop) {
		s.event = func(n int) (string, string, string) { return "order.paid", fmt.Sprint("k", n%15), "{}" }
		s.respondWith(func(w http.ResponseWriter, _, id string) {
			if id == "o-2" {
				w.WriteHeader(http.StatusInternalServerError)
			}
		})
		s.sellFor(time.Minute)

		f := s.onlyFinding("emitter-behind")
		require.Contains(t, f.Cause, `Event “o-2” keeps failing and blocks the order key “k2”, with at least 11 events behind it`)
		require.Contains(t, f.Remedy, "penstock dlq discard ")
		require.Equal(t, "penstock explain "+f.Event.Position.String(), f.Command)
		_, page := s.request("GET", "/console/", "", nil)
		require.Contains(t, page, "position="+f.Event.Position.String())
	})
}
