package replay

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// agedLetters are new dead letters whose events were accepted some time ago.
type agedLetters struct {
	*memoryLetters
	accepted   []int64
	loads      int
	claimTakes time.Duration
}

func (a *agedLetters) Stamp() int64 { return time.Now().UnixNano() }

func (a *agedLetters) Claim(ctx context.Context, c Claim, seqs []uint64) ([]delivery.LetterState, error) {
	time.Sleep(a.claimTakes)
	return a.memoryLetters.Claim(ctx, c, seqs)
}

func (a *agedLetters) Load(ctx context.Context, letters []OpenLetter) ([]emit.Delivery, error) {
	a.loads++
	deliveries, err := a.memoryLetters.Load(ctx, letters)
	for i, d := range deliveries {
		deliveries[i].Accepted = a.accepted[d.Seq-1]
	}
	return deliveries, err
}

// expiringReplayer has one lane, a delay of an hour, and an expire_after of a minute. Its events were due this long ago.
func expiringReplayer(t *testing.T, w *harness, overdue ...time.Duration) (*Replayer, *agedLetters) {
	letters := &agedLetters{memoryLetters: newMemoryLetters(len(overdue))}
	for i, d := range overdue {
		letters.letters[i].Stamp = letters.Stamp()
		letters.accepted = append(letters.accepted, time.Now().Add(-time.Hour-d).UnixNano())
	}

	r := newTestReplayer(t, w, letters.memoryLetters, func(cfg *Config) {
		cfg.Order = spec.OrderTotal
		cfg.Emitter.Delay = spec.Duration(time.Hour)
		cfg.Emitter.ExpireAfter = spec.Duration(time.Minute)
	})
	r.deps.Letters = letters
	r.deps.Timetable = emit.NewTimetable(&r.cfg.Emitter, r.cfg.Order, emit.ExpressionDeps{})
	return r, letters
}

// A scheduled replay (a scan) skips a dead letter whose event has expired, and goes on with later ones even in an ordered
// channel. An operator can still replay it by id.
func TestExpiredLettersAreLeftToOperatorsAndBlockNoLane(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)

		// Letter 1 has just expired, and letter 2 has not.
		r, _ := expiringReplayer(t, w, time.Minute, time.Second)

		r.scan(t.Context(), fromStart)
		require.Equal(t, []uint64{2}, w.sentSeqs())

		_, err := r.Replay(t.Context(), operator, []string{"id1"}, forReal)
		require.NoError(t, err)
		require.Equal(t, []uint64{2, 1}, w.sentSeqs())
	})
}

// If a dead letter is itself as old as expire_after, its event must have expired. A scheduled replay then skips it without
// loading the event.
func TestExpiredLettersAreNotReadByEveryScan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, letters := expiringReplayer(t, newHarness(t), 0)
		time.Sleep(time.Minute)

		r.scan(t.Context(), fromStart)
		require.Zero(t, letters.loads)
	})
}

// A scheduled replay commits a claim on a dead letter before it sends it, and must check the expiry again after that commit.
func TestALetterThatExpiresDuringItsClaimIsNotSent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)

		// The letter has two seconds left, and its claim takes five.
		r, letters := expiringReplayer(t, w, 58*time.Second)
		letters.claimTakes = 5 * time.Second

		r.scan(t.Context(), fromStart)
		require.Empty(t, w.sentSeqs())
		require.Zero(t, letters.letter(1).holder, "the claim is released")
	})
}

func TestASinkLearnsThatAScheduledReplayHasExpiredWhileItWasStarting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		r, _ := expiringReplayer(t, w, 58*time.Second)

		tooLate := false
		w.deliver = func(_ context.Context, b *emit.Batch) emit.Result {
			time.Sleep(5 * time.Second)
			tooLate = b.TooLate != nil && b.TooLate()
			return emit.Result{NotMade: true}
		}

		r.scan(t.Context(), fromStart)
		require.True(t, tooLate)
	})
}
