package job

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

func transient(status int) emit.Result {
	if status == 429 {
		return emit.Result{Class: delivery.ClassRateLimited, Status: status}
	}
	return emit.Result{Class: delivery.ClassTransient, Status: status}
}

func TestJobWaitsThroughAnOutageOrARateLimit(t *testing.T) {
	for status, length := range map[int]time.Duration{0: 20 * time.Minute, 503: 20 * time.Minute, 429: 20 * time.Minute, 500: 4 * time.Minute} {
		for _, order := range []spec.Order{spec.OrderKey, spec.OrderTotal} {
			inVirtualTime(t, order, 1, func(t *testing.T, h *harness) {
				h.channel.Emitters[0].Retry = h.Emitter("c", "e").Spec.Retry
				h.channel.Emitters[0].Retry.MaxAttempts = 1
				h.Put(h.channel)

				const letters, attemptsBeforeOutage = 30, 10
				h.finished(letters, delivery.Dead, 503)
				back := time.Now().Add(length)
				h.response = func(*emit.Batch) emit.Result {
					if h.attempts > attemptsBeforeOutage && time.Now().Before(back) {
						return transient(status)
					}
					return emit.Result{OK: true}
				}

				h.start(command.JobStart{}, "e")
				h.runFor(length + 6*time.Minute)

				require.EqualValues(t, letters, h.job().Delivered, "status %d, order %s", status, order)
				require.Less(t, h.attempts, 80)
			})
		}
	}
}

func TestBatchThatFailsAmongSuccessesIsGivenUpSoon(t *testing.T) {
	inVirtualTime(t, spec.OrderNone, 1, func(t *testing.T, h *harness) {
		h.finished(100, delivery.Dead, 503)
		h.reject(1, transient(503))
		h.start(command.JobStart{}, "e")
		h.runFor(30 * time.Second)
		require.Equal(t, command.JobDone, h.job().State)
		require.Equal(t, 99+1+5, h.attempts, "the first failure is free, and five count")
	})
}

func TestJobDoesNotWaitForEver(t *testing.T) {
	for status, wait := range map[int]time.Duration{500: 5 * time.Minute, 503: time.Hour, 429: time.Hour} {
		inVirtualTime(t, spec.OrderNone, 1, func(t *testing.T, h *harness) {
			h.channel.Emitters[0].Retry.TTL = spec.Duration(30 * time.Minute)
			h.Put(h.channel)
			h.finished(1, delivery.Dead, 503)
			h.reject(1, transient(status))

			h.start(command.JobStart{}, "e")
			h.own()
			time.Sleep(wait)
			require.Zero(t, h.job().Failed)

			time.Sleep(10 * time.Minute)
			require.EqualValues(t, 1, h.job().Failed)
		})
	}
}
