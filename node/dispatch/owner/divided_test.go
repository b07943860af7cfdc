package owner

import (
	"context"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/spec"
	virtual "penstock/internal/testkit/bubble"
	"penstock/internal/testkit/wait"
	"penstock/node/dispatch/deadletter"
	"penstock/node/internal/testbed"
)

// A webhook that needs single events divides the batches from before that change. After a rollback, the rest of a batch and
// its dead letters must not share a webhook-id, because the receiver would drop whichever comes second.
func TestTheDeadLettersOfADividedBatchDoNotShareTheIDOfItsRest(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		var idOfRest atomic.Value
		receiver := virtual.Server(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			switch text := string(body); {
			case strings.HasPrefix(text, "["):
				idOfRest.Store(r.Header.Get("webhook-id"))
			case strings.Contains(text, `"a"`), strings.Contains(text, `"b"`):
				w.WriteHeader(http.StatusBadRequest)
			default:
				w.WriteHeader(http.StatusServiceUnavailable)
			}
		}))

		b := testbed.New(t)
		setBatchSize := func(events int) {
			b.Put(orders(spec.Emitter{
				Name:    "out",
				Kind:    spec.KindWebhook,
				Webhook: &spec.Webhook{URL: receiver.URL, Mode: spec.ModePlain},
				Batch:   spec.Batch{Events: events},
			}))
		}
		deps := depsOf(b)
		deps.Dead = &volume{}
		deps.Sinks.Network = virtual.Network(t)
		runUntil := func(what string, reached func() bool) {
			ctx, cancel := context.WithCancel(t.Context())
			var running sync.WaitGroup
			running.Go(func() { New(deps).Run(ctx) })
			defer running.Wait()
			defer cancel()
			wait.Until(t, time.Minute, reached, "%s", what)
		}

		setBatchSize(4)
		owned(b)
		b.Send("orders", "a", "b", "c", "d")

		setBatchSize(1)
		runUntil("two dead letters", func() bool { return b.Emitter("orders", "out").Dead == 2 })
		setBatchSize(4)
		runUntil("the rest", func() bool { return b.Emitter("orders", "out").Pending == 0 })

		used := []any{idOfRest.Load()}
		for _, letter := range b.Machine.DeadLetters("", "", "") {
			replayed, err := deadletter.BatchOf(t.Context(), b.Machine, deps.Reader, &letter)
			require.NoError(t, err)
			require.Len(t, replayed, 1)
			require.NotContains(t, used, replayed[0].BatchID)
			used = append(used, replayed[0].BatchID)
		}
	})
}
