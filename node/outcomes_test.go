package node

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/loop"
	"penstock/internal/testkit/sqsclient"
	"penstock/internal/testkit/systems"
)

// sendEvent sends one event to the channel orders.
func (p *pilot) sendEvent(ctx context.Context, id, eventType, data string) {
	p.sendBatch(ctx, cloudEventOf(id, eventType, data))
}

func cloudEventOf(id, eventType, data string) string {
	return fmt.Sprintf(`{"specversion":"1.0","id":%q,"source":"/till","type":%q,"data":%s}`, id, eventType, data)
}

func (p *pilot) sendBatch(ctx context.Context, events string) {
	p.call(ctx, "POST /v1/channels/orders/events", shopToken, "["+events+"]", "Content-Type", "application/cloudevents-batch+json")
}

// withActor completes a trouble in which the world is changed, and act runs at each interval until the fix.
func (tr trouble) withActor(change func(*world), interval time.Duration, act func(ctx context.Context, p *pilot, round int)) trouble {
	var stop func()
	tr.begin = func(p *pilot) {
		p.change(change)
		ctx, cancel := context.WithCancel(p.t.Context())
		stop = cancel
		go func() {
			for round := 0; loop.Sleep(ctx, interval); round++ {
				act(ctx, p, round)
			}
		}()
	}
	tr.fix = func(*pilot) { stop() }
	return tr
}

// thenFix adds a step to the end of a trouble.
func (tr trouble) thenFix(step func(*pilot)) trouble {
	first := tr.fix
	tr.fix = func(p *pilot) {
		first(p)
		step(p)
	}
	return tr
}

// workOnOneExport sends an event to the queue exports, and deletes all that wait there.
func (p *pilot) workOnOneExport() {
	p.must("POST /v1/channels/exports/events", `{}`)
	q := p.queue(0, "exports")
	out, err := q.Call(p.t.Context(), "ReceiveMessage", sqsclient.In{"MaxNumberOfMessages": 10, "WaitTimeSeconds": 3})
	require.NoError(p.t, err)
	require.NoError(p.t, q.Delete(p.t.Context(), out.Messages...))
}

func stopShop(w *world) { w.shopIsDown = true }

// changesInOutcomes are incidents that cause no error which a special rule knows.
var changesInOutcomes = []trouble{
	trouble{
		name:     "the secret of a quiet webhook is rolled",
		nodes:    3,
		within:   otherNamedWithin,
		kind:     "outcomes-changed",
		severity: apitype.Warning,
		says:     []string{"channel github", "wrong signature"},
	}.withActor(func(w *world) { w.githubIsDown = true }, 2*time.Minute, func(ctx context.Context, p *pilot, _ int) {
		p.sendWebhook(ctx, "a-new-secret")
	}),
	trouble{
		name:     "a producer reuses ids beside new events",
		nodes:    3,
		within:   failureNamedWithin,
		kind:     "outcomes-changed",
		severity: apitype.Warning,
		says:     []string{"orders", "id of an earlier event", "shop at"},
	}.withActor(func(*world) {}, 5*time.Second, func(ctx context.Context, p *pilot, round int) {
		data := fmt.Sprintf(`{"cents":5000,"round":%d}`, round)
		p.sendBatch(ctx, cloudEventOf("same", "order.paid", data)+","+cloudEventOf(fmt.Sprint(round), "order.paid", data))
	}).thenFix(replayOrdersWithForce),
	trouble{
		name:     "a producer sends everything twice",
		within:   otherNamedWithin,
		kind:     "outcomes-changed",
		severity: apitype.Warning,
		says:     []string{"orders", "duplicates"},
	}.withActor(stopShop, 5*time.Second, func(ctx context.Context, p *pilot, round int) {
		p.sendEvent(ctx, fmt.Sprint(round/2), "order.paid", `{"cents":5000}`)
	}),
	trouble{
		name:     "a producer changes the unit of a filtered field",
		within:   otherNamedWithin,
		kind:     "filter-mismatch",
		severity: apitype.Warning,
		says:     []string{"orders/large filters out all events"},
	}.withActor(stopShop, 3*time.Second, func(ctx context.Context, p *pilot, round int) {
		var events []string
		for i := range 10 {
			events = append(events, cloudEventOf(fmt.Sprint(round, "-", i), "order.paid", `{"cents":50}`))
		}
		p.sendBatch(ctx, strings.Join(events, ","))
	}),
	trouble{
		name:     "the workers take longer than the lease",
		within:   otherNamedWithin,
		kind:     "outcomes-changed",
		severity: apitype.Warning,
		says:     []string{"exports/exports", "lease"},
	}.withActor(func(*world) {}, 5*time.Second, func(ctx context.Context, p *pilot, _ int) {
		p.call(ctx, "POST /v1/channels/exports/events", shopToken, `{}`)
		q := p.queue(0, "exports")
		_, _ = q.Call(ctx, "ReceiveMessage", sqsclient.In{"VisibilityTimeout": 1, "WaitTimeSeconds": 1})
		if out, err := q.Call(ctx, "ReceiveMessage", sqsclient.In{"WaitTimeSeconds": 3}); err == nil && len(out.Messages) > 0 {
			_ = q.Delete(ctx, out.Messages...)
		}
	}),
}

// This is the incident table for changes in outcomes.
func TestStatusNamesAChangeInOutcomesAndKeepsItAcrossARestart(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	for _, tr := range changesInOutcomes {
		t.Run(tr.name, func(t *testing.T) {
			t.Parallel()
			withPilot(t, max(tr.nodes, 1), nil, func(t *testing.T, p *pilot) {
				isNamed := func(s apitype.Status) bool { return slices.ContainsFunc(s.Findings, tr.isNamedBy) }
				tr.begin(p)
				p.awaitStatus(tr.within, "named", isNamed)
				for range 6 { // longer than an alert waits
					time.Sleep(time.Minute)
					require.True(t, isNamed(p.status()))
				}

				p.restartInTurn()
				p.awaitStatus(time.Minute, "named after a restart", isNamed)

				tr.fix(p)
				p.change(func(w *world) { *w = world{} })
				p.awaitStatus(otherNamedWithin, "clear", func(s apitype.Status) bool {
					p.workOnOneExport()
					return len(s.Findings) == 0
				})
			})
		})
	}
}

func TestStatusIgnoresAnAdditionalTypeAndADeployThatRetriesABurst(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	withPilot(t, 1, nil, func(t *testing.T, p *pilot) {
		p.declareOrders(`event.type == "order.paid"`, "")
		var requests atomic.Int64
		p.change(func(w *world) {
			w.billing = func(w http.ResponseWriter, _ *http.Request) {
				if requests.Add(1)%50 == 0 {
					w.WriteHeader(http.StatusServiceUnavailable)
				}
			}
		})

		for second := range 15 * 60 {
			time.Sleep(time.Second)
			p.sendEvent(t.Context(), fmt.Sprint(second), "cart.viewed", `{}`)
			if deploying := second >= 60 && second < 240; deploying {
				p.sendEvent(t.Context(), fmt.Sprint(second%60), "cart.viewed", `{}`)
				p.sendEvent(t.Context(), fmt.Sprint(second%30), "cart.viewed", `{}`)
			}
			if second%10 == 0 {
				require.Empty(t, describeFindings(p.status().Findings))
			}
		}
	})
}
