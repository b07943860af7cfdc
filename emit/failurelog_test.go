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
		w, cfg := newHarness(t), defaultWebhook(spec.OrderNone)
		w.deliver = func(context.Context, *Batch) Result {
			switch since := time.Since(w.began); {
			case since == 0:
				return serverError
			case since < 5*time.Second:
				return Result{OK: true}
			}
			return transient()
		}
		go func() {
			for range 200 {
				w.add(1)
				time.Sleep(100 * time.Millisecond)
			}
		}()
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		var log strings.Builder
		logger := slog.New(slog.NewTextHandler(&log, nil))
		require.NoError(t, Run(ctx, cfg, Deps{Source: w, Proposer: w, DeadLetters: w, Lease: w, Target: w.target(cfg), Logger: logger}))
		require.Regexp(t, `^[^\n]*failing.*500\n.*recovered.*\n.*failing.*reason=503 breaker=open\n$`, log.String())
	})
}

func TestTheOwnerTellsWhyItsEmitterIsBlocked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.control, w.deliver = NewControl(), result(Result{Class: delivery.ClassPermanent, Reason: "410 Gone"})
		w.write = func() error { return errors.New("the channel has used up its quota") }
		w.add(1)
		defer noError(t, w.start(config()))
		time.Sleep(time.Second)
		waiting, err := w.control.Inspect(t.Context(), 2, 0)
		require.NoError(t, err)
		require.Equal(t, Waiting{LastFailure: "410 Gone", Blocked: "the channel has used up its quota"}, waiting)
	})
}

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
		for i, step := range []struct {
			wait time.Duration
			do   func()
			want string
		}{
			{0, l.succeeded, "^$"},
			{0, openFor(time.Hour), "^$"},
			{0, fail(delivery.ClassAuth, 0), "reason=no rejection=words\n$"},
			{time.Hour, fail(delivery.ClassAuth, 0), "^$"},
			{0, l.succeeded, "recovered"},
			{time.Minute - 1, fail(delivery.ClassAuth, 401), "^$"},
			{1, fail(delivery.ClassAuth, 401), "reason=no\n$"},
			{0, openFor(downAfter - 1), "^$"},
			{0, openFor(downAfter), "breaker=open\n$"},
			{0, openFor(time.Hour), "^$"},
			{0, l.succeeded, "recovered"},
			{time.Minute, fail(delivery.ClassTransient, 0), "reason=no\n$"},
			{0, openFor(downAfter), "breaker=open\n$"},
		} {
			log.Reset()
			time.Sleep(step.wait)
			step.do()
			require.Regexp(t, step.want, log.String(), "step %d", i)
		}
	})
}
