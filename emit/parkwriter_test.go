package emit

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit/sink"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/internal/untrusted"
)

// parking returns a harness whose destination rejects a batch of two events, and the config of a channel that parks it.
func parking(t *testing.T) (*harness, Config) {
	w := newHarness(t)
	w.addBatchWithKeys(5, 5)
	w.control = NewControl()
	w.deliver = alwaysRespond(Result{Class: delivery.ClassPermanent, Status: 402, Reason: "402", Body: untrusted.Stored([]byte("declined"))})

	cfg := config()
	cfg.Order = spec.OrderKey
	cfg.OnKeyFailure = "park"
	cfg.RecordsParked = func() bool { return true }
	return w, cfg
}

func TestParkedEventsAreRecordedBeforeTheirOutcomeAndAfterEachFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, cfg := parking(t)
		stop := w.start(cfg)
		time.Sleep(time.Second)
		require.Equal(t, ReplayFailed, w.control.Retry(t.Context(), 1).State)
		stopCleanly(t, stop)

		require.Equal(t, []string{"fsync 1", "fsync 2", "failed 1-2"}, w.journal[1:4])
		require.Len(t, w.letters, 4)
		for i, l := range w.letters {
			require.True(t, l.Parked)
			require.Len(t, l.History, 1+i/2)
			require.Equal(t, "declined", l.History[i/2].Body.For(true))
		}
		require.Equal(t, delivery.FingerprintOf(cfg.IDKey, w.letters[0].History[0]), w.outcomes[0].Fingerprint)
	})
}

func TestAParkedEventKeepsItsCauseAsADeadLetter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, cfg := parking(t)
		w.runAndStop(cfg, time.Second)

		w.control = nil
		cfg.OnKeyFailure = "skip"
		w.runAndStop(cfg, time.Second)

		require.Equal(t, delivery.Dead, w.outcomes[1].Kind)
		require.Equal(t, w.outcomes[0].Fingerprint, w.outcomes[1].Fingerprint)
		require.False(t, w.letters[2].Parked)
	})
}

func TestABatchParksWithoutARecord(t *testing.T) {
	for name, change := range map[string]func(*harness, *Config){
		"below the feature level": func(_ *harness, cfg *Config) { cfg.RecordsParked = func() bool { return false } },
		"if the volume is full":   func(w *harness, _ *Config) { w.write = func() error { return errors.New("full") } },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w, cfg := parking(t)
				change(w, &cfg)
				stop := w.start(cfg)
				time.Sleep(time.Second)
				w.addEventWithKey(6)
				time.Sleep(time.Second)
				stopCleanly(t, stop)

				require.Empty(t, w.letters)
				require.True(t, w.outcomes[0].Parked)
				require.Equal(t, []string{"c1", "c3"}, w.sentIDs(), "other keys go on")
			})
		})
	}
}

func TestAWrongTransformIsRecordedOnlyOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, cfg := parking(t)
		cfg.Emitter.Retry.MaxAttempts = 1
		w.deliver = alwaysRespond(Result{Class: delivery.ClassPermanent, Cause: delivery.CauseTransform, Reason: "no such key"})
		w.runAndStop(cfg, time.Hour)

		require.Greater(t, len(w.sentIDs()), 2)
		require.Len(t, w.letters, 2)
	})
}

func TestAQueueRecordsAParkedMessage(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.cfg.Order = spec.OrderTotal
		q.cfg.RecordsParked = func() bool { return true }
		q.putAndUseUpAttempts(1)

		letters := readLocked(q, &q.letters)
		require.Len(t, letters, 1)
		require.True(t, letters[0].Parked)
		require.NotEmpty(t, letters[0].History)
		require.True(t, q.lastOutcome().Parked)
		require.NotZero(t, q.lastOutcome().Fingerprint)
	})
}

// The record of the event that stays has a response to the whole batch, which may quote the delivered event (P14).
func TestTheRecordsOfAParkedBatchSayHowManyEventsTheirResponsesMayQuote(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, cfg := parking(t)
		reject := w.deliver
		w.deliver = func(ctx context.Context, b *Batch) Result {
			if len(w.sentIDs()) == 1 {
				return reject(ctx, b)
			}
			return Result{Class: delivery.ClassPermanent, Failures: map[uint64]sink.Failure{2: {Class: delivery.ClassPermanent}}}
		}

		stop := w.start(cfg)
		time.Sleep(time.Second)
		w.control.Retry(t.Context(), 1)
		time.Sleep(time.Millisecond)
		stopCleanly(t, stop)

		require.Equal(t, 2, w.letters[0].BatchEvents)
		last := w.letters[len(w.letters)-1]
		require.EqualValues(t, 2, last.Seq)
		require.Equal(t, 1, last.BatchEvents)
	})
}
