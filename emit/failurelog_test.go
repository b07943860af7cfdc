package emit

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit/target"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/internal/untrusted"
)

func TestAnOutageSoonAfterAPassingFailureIsLoggedWithItsOwnReason(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		cfg := defaultWebhook(spec.OrderNone)

		// The destination fails once, recovers, and goes down for good after five seconds.
		w.deliver = func(context.Context, *Batch) Result {
			switch since := time.Since(w.began); {
			case since == 0:
				return serverError
			case since < 5*time.Second:
				return Result{OK: true}
			}
			return transientFailure()
		}
		go func() {
			for range 200 {
				w.addEvent()
				time.Sleep(100 * time.Millisecond)
			}
		}()

		log := w.runAndLog(cfg, 30*time.Second)

		require.Regexp(t, `^[^\n]*failing.*500\n.*recovered.*\n.*failing.*reason=503 breaker=open\n$`, log)
	})
}

// An emitter that cannot write a dead letter starts nothing new. Inspecting a later event shows the write error, and the
// destination's last failure.
func TestTheOwnerTellsWhyItsEmitterIsBlocked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.control = NewControl()
		w.deliver = alwaysRespond(Result{Class: delivery.ClassPermanent, Reason: "410 Gone"})
		w.write = func() error { return errors.New("the channel has used up its quota") }
		w.addEvent()

		defer stopCleanly(t, w.start(config()))
		time.Sleep(time.Second)

		waiting, err := w.control.Inspect(t.Context(), 2, 0)
		require.NoError(t, err)
		require.Equal(t, Waiting{NextToRead: 2, LastFailure: "410 Gone", Blocked: "the channel has used up its quota"}, waiting)
	})
}

// The log gets a line when an emitter begins to fail, when its circuit breaker stays open, and when it recovers. Each step
// waits, acts, and matches what was logged against a pattern.
func TestFailuresAreLoggedOnceAMinuteAndQuoteOnlyARejectionOfCredentials(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		l := failureLog{log: slog.New(slog.NewTextHandler(&log, nil))}
		fail := func(class delivery.Class, status int) func() {
			return func() {
				l.failed(&Result{Class: class, Status: status, Reason: "no", Body: untrusted.Stored([]byte("words"))})
			}
		}
		openFor := func(d time.Duration) func() {
			return func() { l.watch(time.Now(), target.Status{Open: true, OpenSince: time.Now().Add(-d)}) }
		}

		const nothing = "^$"
		for i, step := range []struct {
			wait time.Duration
			do   func()
			want string
		}{
			// There is nothing to report before the first failure.
			{do: l.succeeded, want: nothing},
			{do: openFor(time.Hour), want: nothing},

			// An auth failure without a status comes from a token server or a plugin, so its text cannot quote an event.
			{do: fail(delivery.ClassAuth, 0), want: "reason=no rejection=words\n$"},
			{wait: time.Hour, do: fail(delivery.ClassAuth, 0), want: nothing},
			{do: l.succeeded, want: "recovered"},

			// The next failure is logged no sooner than a minute later, and without the destination's response.
			{wait: time.Minute - time.Nanosecond, do: fail(delivery.ClassAuth, 401), want: nothing},
			{wait: time.Nanosecond, do: fail(delivery.ClassAuth, 401), want: "reason=no\n$"},

			// A breaker that stays open is logged once for each outage.
			{do: openFor(downAfter - 1), want: nothing},
			{do: openFor(downAfter), want: "breaker=open\n$"},
			{do: openFor(time.Hour), want: nothing},
			{do: l.succeeded, want: "recovered"},
			{wait: time.Minute, do: fail(delivery.ClassTransient, 0), want: "reason=no\n$"},
			{do: openFor(downAfter), want: "breaker=open\n$"},
		} {
			log.Reset()
			time.Sleep(step.wait)
			step.do()
			require.Regexp(t, step.want, log.String(), "step %d", i)
		}
	})
}
