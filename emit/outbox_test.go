package emit

import (
	"math"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/cluster"
	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// The outbox collects outcomes and commits them in groups. A callback passed to afterCommit runs exactly when all outcomes
// that were added before it are committed.
func TestAWaiterIsCalledAsSoonAsAllEarlierReportsAreCommittedAndNoSooner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		cfg := config()
		dice := newDice(1, 2)
		cfg.OutcomeBatch = 3
		w.propose = func([]Outcome) error {
			if dice.roll(4) == 0 {
				return ErrStaleEpoch
			}
			return nil
		}
		r := w.runnerWithoutLoop(cfg)

		// Take random steps, and compare the outbox with a model that only counts.
		o := r.outbox
		added := 0
		committed := 0
		var waiters []int // for each waiter, the number of reports that were added before it
		for range 1000 {
			switch running := o.proposing != nil; dice.roll(5) {
			case 0: // An outcome is reported.
				o.note(new(trackedBatch), []delivery.Kind{delivery.Delivered, delivery.Dead}[dice.roll(2)], Outcome{})
				added++
			case 1: // Someone begins to wait.
				waiters = append(waiters, added)
				o.afterCommit(func() {
					require.GreaterOrEqual(t, committed, waiters[0])
					waiters = waiters[1:]
				})
			case 2: // The running proposal ends.
				if running {
					committed += len(o.endProposal(<-o.done))
					o.notify()
				}
			default: // The loop offers to start a proposal.
				o.flush(t.Context(), time.Now(), false)
				synctest.Wait()
				require.Equal(t, running || len(waiters) > 0 || added-committed >= 3, o.proposing != nil, "only a waiter or a full outbox ends the gathering")
			}

			if len(waiters) > 0 {
				require.Greater(t, waiters[0], committed, "a waiter was not called after its commit")
			}
			require.Equal(t, added-committed, o.uncommitted())
			require.Equal(t, r.recount(), r.counts())
		}
	})
}

// The outbox collects outcomes for 50 ms, so that they share one Raft proposal. Later outcomes do not extend that wait.
func TestOutcomesGatherFromTheFirstOfThemOrFromTheLastProposal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		cfg := config()
		cfg.OutcomeBatch = 2
		o := w.runnerWithoutLoop(cfg).outbox
		due := func() time.Duration {
			at, _ := o.due()
			return at.Sub(w.began)
		}

		// Outcomes arrive at 10, 20 and 30 ms. The proposal is due 50 ms after the first.
		for range 3 {
			time.Sleep(10 * time.Millisecond)
			o.note(new(trackedBatch), delivery.Failed, Outcome{})
			require.Equal(t, 60*time.Millisecond, due())
		}

		// Two are proposed at 30 ms, and the third counts its 50 ms from then.
		o.flush(t.Context(), time.Now(), false)
		o.endProposal(<-o.done)
		require.Equal(t, 80*time.Millisecond, due())

		// An attempt waits for its announcement, which shortens the 50 ms to 3 ms as long as it is queued.
		o.note(new(trackedBatch), delivery.Attempted, Outcome{})
		require.Equal(t, 33*time.Millisecond, due())
		o.dropAnnouncements()
		require.Equal(t, 80*time.Millisecond, due())
	})
}

// An "awaited" report is one that must be committed soon, such as a rejection. The outbox counts them as they are queued, so
// a queued report must not become awaited when its batch is rejected later.
func TestAQueuedFailureIsNotAwaitedBecauseOfALaterRejection(t *testing.T) {
	batch := new(trackedBatch)
	queued := report{batch: batch, kind: delivery.Failed, outcomes: []Outcome{{Class: delivery.ClassTransient}}}

	batch.pushed.heldAfter = &delivery.Attempt{Class: delivery.ClassPermanent}

	require.False(t, queued.awaited(), "the outbox has counted it already")
}

// A proposal is committed as one command, so one that is too large would be rejected forever. Each case queues far more than
// a proposal takes, and the outbox decides where the first proposal ends.
func TestTheLargestProposalFitsIntoOneCommand(t *testing.T) {
	// A batch has the most outcomes if its filter has left a gap after each event.
	resolveRanges := func(r *runner, kind delivery.Kind, ranges int) {
		batch := &trackedBatch{}
		deliveries := make([]Delivery, ranges)
		for i := range deliveries {
			deliveries[i].Seq = uint64(1 + 2*i)
		}
		r.memory.load(batch, deliveries)
		r.resolve(batch, kind, Outcome{})
	}
	fail := func(r *runner, batches int) {
		for range batches {
			r.outbox.note(&trackedBatch{}, delivery.Failed, Outcome{})
		}
	}

	// The outbox takes one more report even if the earlier ones have used up its limit exactly.
	const mostRanges = spec.MaxBatchEvents / 2
	mostReports := Config{}.WithDefaults().OutcomeBatch
	for _, c := range []struct {
		name         string
		fill         func(r *runner)
		wantOutcomes int
	}{
		{
			name:         "an emitter with dead letters",
			fill:         func(r *runner) { resolveRanges(r, delivery.Dead, positionsPerProposal/2) },
			wantOutcomes: positionsPerProposal/2 + mostRanges,
		},
		{
			name:         "an emitter whose other outcomes have no positions",
			fill:         func(r *runner) { resolveRanges(r, delivery.Lost, positionsPerProposal) },
			wantOutcomes: positionsPerProposal + mostRanges,
		},
		{
			name: "an emitter that also reports all the failures that it can",
			fill: func(r *runner) {
				fail(r, mostReports-2)
				resolveRanges(r, delivery.Lost, positionsPerProposal-(mostReports-2))
			},
			wantOutcomes: positionsPerProposal + mostRanges,
		},
		{
			name:         "a queue, whose leases are reported as one failure for each message",
			fill:         func(r *runner) { fail(r, 2*positionsPerProposal) },
			wantOutcomes: mostReports,
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newHarness(t)
				var proposal []Outcome
				w.propose = func(outcomes []Outcome) error {
					proposal = outcomes
					return ErrStaleEpoch // The harness doesn't have these events.
				}

				r := w.runnerWithoutLoop(config())
				c.fill(r)
				for range 2 {
					resolveRanges(r, delivery.Dead, mostRanges)
				}
				r.outbox.flush(t.Context(), time.Now(), true)
				<-r.outbox.done

				require.Equal(t, c.wantOutcomes, len(proposal))
				require.LessOrEqual(t, largestEncoding(proposal), cluster.MaxCommandBytes)
			})
		})
	}
}

// largestEncoding returns the size of the command for these outcomes, if each has the longest reason and the largest numbers.
func largestEncoding(outcomes []Outcome) int {
	reason := strings.Repeat("x", delivery.MaxReason)
	position := event.Position{Index: math.MaxUint64, Ordinal: math.MaxUint32}
	cmd := command.Outcomes{
		EmitterRef: delivery.EmitterRef{ChannelIndex: math.MaxUint64, EmitterIndex: math.MaxUint64},
		Epoch:      math.MaxUint64,
		Node:       strings.Repeat("n", 255),
	}

	for _, o := range outcomes {
		largest := command.Outcome{
			First:    math.MaxUint64 - (o.Last - o.First),
			Last:     math.MaxUint64,
			Attempts: math.MaxUint32,
			Cause:    delivery.CauseInvalid,
			Status:   math.MaxUint16,
			Reason:   reason,
		}
		for range o.Positions {
			largest.Positions = append(largest.Positions, position)
			largest.Fingerprint = math.MaxUint32
		}
		if o.Kind == delivery.Failed {
			largest.Wait = command.Wait{RetryAfter: math.MaxInt64, Head: position, Receive: math.MaxUint64, Excused: math.MaxUint32}
		}
		cmd.Outcomes = append(cmd.Outcomes, largest)
	}
	return len(cmd.Append(nil))
}
