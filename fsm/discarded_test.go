package fsm

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

func (r *harness) raiseLevel() { r.apply(command.Feature{Level: secondLevel}) }

// discardedOf returns the events up to last that count as discarded. The id of each is its sequence number.
func discardedOf(m *Machine, e EmitterInfo, last uint64) (seqs []uint64) {
	for seq := uint64(1); seq <= last; seq++ {
		if m.Discarded(e.EmitterRef, seq, "/s", fmt.Sprint(seq)) {
			seqs = append(seqs, seq)
		}
	}
	return seqs
}

func (r *harness) makeLetter(e EmitterInfo, seq uint64, kind delivery.Kind) {
	at := []event.Position{{Index: 2, Ordinal: uint32(seq - 1)}}
	require.Equal(r.t, command.OK, r.report(e, command.Outcome{First: seq, Last: seq, Kind: kind, Positions: at}))
}

// withdrawalOf returns a producer's cancellation of an id, which names these events.
func (r *harness) withdrawalOf(id string, seqs ...uint64) command.Withdraw {
	e := r.emitter("c", 0)
	key, _ := r.m.HashKey()

	w := command.Withdraw{Cancel: cancelOf(e, seqs...)}
	w.DedupKey = event.DedupKeyOf(key, e.ChannelIndex, "/s", id)
	return w
}

func (r *harness) withdraw(w command.Withdraw) []delivery.LetterState {
	result, err := command.DecodeLettersResult(r.apply(w)[0])
	require.NoError(r.t, err)
	require.Equal(r.t, command.OK, result.Status)
	return result.States
}

// withAFilteredEvent returns an emitter with a delay that has filtered the first of five events, and has selected the others.
func withAFilteredEvent(t *testing.T) (*harness, EmitterInfo) {
	narrow := singlesEmitter("e")
	narrow.Delay, narrow.Filter = spec.Duration(3600*second), "narrow"
	r, e := withFivePendingEvents(t, narrow)

	verdicts := command.VerdictRange{EmitterRef: e.EmitterRef, Epoch: e.Epoch, First: 1, Last: 5, Selected: []uint64{2, 3, 4, 5}}
	require.Equal(t, command.OK, r.applyStatus(command.Verdicts{Node: e.Owner, Items: []command.VerdictRange{verdicts}}))
	return r, e
}

func (r *harness) widenFilter() {
	wide := r.emitter("c", 0).Spec
	wide.Filter = ""
	require.Equal(r.t, command.OK, r.putChannel(channelOf("c", wide)).Status)
}

func TestAnEmitterRemembersOnlyWhatItHasDiscarded(t *testing.T) {
	r, e := withFivePendingEvents(t, singlesEmitter("e"))
	r.raiseLevel()

	r.report(e, command.Outcome{First: 2, Last: 2, Kind: delivery.Delivered})
	r.makeLetter(e, 4, delivery.Dead)
	r.report(e, command.Outcome{First: 1, Last: 2, Kind: delivery.Expired})
	require.Equal(t, []uint64{1}, discardedOf(r.m, e, 5))

	r.apply(command.Purge{EmitterRef: e.EmitterRef, Last: 5})
	require.Equal(t, []uint64{1, 3, 5}, discardedOf(r.reopen(), e, 5))

	intent := [16]byte{1}
	r.apply(command.AuditIntent{ID: intent}, command.Discard{EmitterRef: e.EmitterRef, Intent: intent, Seqs: []uint64{4}})
	require.Equal(t, []uint64{1, 3, 4, 5}, discardedOf(r.reopen(), e, 5))
}

func TestAPurgeMarksItsEventsAcrossBlocksAndTheyAreForgottenBehindTheHorizon(t *testing.T) {
	const events, letter, delivered = 3*blockBits + 10, 7, blockBits + 64

	r := newHarness(t)
	r.putChannel(channelOf("c", singlesEmitter("e"), singlesEmitter("other")))
	for sent := 0; sent < events; sent += 512 {
		r.send("c", make([]string, min(512, events-sent))...)
	}
	r.raiseLevel()
	e, other := r.assignOwner(r.emitter("c", 0)), r.assignOwner(r.emitter("c", 1))

	r.report(e, command.Outcome{First: delivered, Last: delivered, Kind: delivery.Delivered})
	r.apply(command.Purge{EmitterRef: e.EmitterRef, Last: events})
	marked := discardedOf(r.reopen(), e, events+1)
	require.Len(t, marked, events-1)
	require.NotContains(t, marked, uint64(delivered))

	// The other emitter's dead letter is carried, so that the horizon can pass it.
	r.makeLetter(other, letter, delivery.Dead)
	r.report(other, command.Outcome{First: 1, Last: events, Kind: delivery.Delivered})
	span := command.Span{Position: event.Position{Index: 2, Ordinal: letter - 1}, Count: 1, Stamp: r.stamp}
	r.apply(command.Carry{ChannelIndex: e.ChannelIndex, First: letter, Spans: []command.Span{span}, Body: requestOf(t, e.ChannelIndex, 0, nil, "").Body})

	wait := func() {
		r.stamp += 100 * 3600 * second
		r.apply(command.Tick{})
	}
	wait()
	require.Len(t, discardedOf(r.reopen(), e, events), blockBits-1, "a job can still copy the dead letter to this emitter")

	r.report(other, command.Outcome{First: letter, Last: letter, Kind: delivery.Replayed})
	wait()
	require.Empty(t, discardedOf(r.reopen(), e, events))
}

func TestDiscardsFromBeforeLevel2AreLostOnlyUpToTheLastResolvedEvent(t *testing.T) {
	r, e := withFivePendingEvents(t, singlesEmitter("e"))
	r.report(e, command.Outcome{First: 1, Last: 1, Kind: delivery.Delivered})
	require.Equal(t, Batch{First: 1}, r.m.LostDiscards(e.EmitterRef))

	r.report(e, command.Outcome{First: 3, Last: 3, Kind: delivery.Expired})
	require.Equal(t, Batch{First: 1, Last: 3}, r.m.LostDiscards(e.EmitterRef))

	r.raiseLevel()
	r.apply(command.Purge{EmitterRef: e.EmitterRef, Last: 5})
	r.raiseLevel()
	require.Equal(t, Batch{First: 1, Last: 3}, r.reopen().LostDiscards(e.EmitterRef))
	require.Equal(t, []uint64{2, 4, 5}, discardedOf(r.m, e, 5))
}

func TestAnEmitterMayStillHaveCopiesAfterItsDelayIsRemoved(t *testing.T) {
	r, e := withFivePendingEvents(t, singlesEmitter("e"))
	r.raiseLevel()
	require.False(t, r.m.MayHaveCopies(e.EmitterRef))

	delayed := singlesEmitter("e")
	delayed.Delay = spec.Duration(time.Hour)
	require.Equal(t, command.OK, r.putChannel(channelOf("c", delayed)).Status)
	require.Equal(t, command.OK, r.putChannel(channelOf("c", singlesEmitter("e"))).Status)

	require.True(t, r.reopen().MayHaveCopies(e.EmitterRef))
	require.Equal(t, dumpOf(t, r.m), dumpOf(t, r.reopen()))
}

func TestCancellationsFromBeforeLevel2MatterOnceTheFilterChanges(t *testing.T) {
	r, e := withAFilteredEvent(t)
	r.raiseLevel()
	require.Equal(t, Batch{First: 1}, r.m.LostDiscards(e.EmitterRef))

	r.widenFilter()
	require.Equal(t, Batch{First: 1, Last: 1}, r.reopen().LostDiscards(e.EmitterRef))
}

func TestAWithdrawalDiscardsPoisonUnlessAReplayHasIt(t *testing.T) {
	r, e := withFivePendingEvents(t, singlesEmitter("e"))
	r.raiseLevel()
	r.makeLetter(e, 1, delivery.Poison)
	r.makeLetter(e, 2, delivery.Poison)
	r.makeLetter(e, 3, delivery.Dead)

	intent := [16]byte{1}
	r.apply(command.AuditIntent{ID: intent}, command.ReplayClaim{EmitterRef: e.EmitterRef, Epoch: e.Epoch, Node: e.Owner, ID: intent, Force: true, Seqs: []uint64{2}})

	want := []delivery.LetterState{command.CancelDone, command.CancelTooLate, command.CancelNotPending, command.CancelDone}
	require.Equal(t, want, r.withdraw(r.withdrawalOf("x", 1, 2, 3, 4)))
	require.Equal(t, []uint64{1, 4}, discardedOf(r.reopen(), e, 5))
	require.EqualValues(t, 1, ledgerOf(t, r.reopen(), "c")[0].Poison)
}

func TestAWithdrawalMarksAnOriginalOnlyIfItCancelsTheCopy(t *testing.T) {
	r, e := withFivePendingEvents(t, singlesEmitter("e"))
	r.raiseLevel()
	r.report(e, command.Outcome{First: 1, Last: 3, Kind: delivery.Delivered})

	w := r.withdrawalOf("x", 3, 4)
	w.Originals = []command.Original{{Copy: 3, Seq: 1}, {Copy: 4, Seq: 2}}
	r.withdraw(w)
	require.Equal(t, []uint64{2, 4}, discardedOf(r.reopen(), e, 5))
}

func TestACancelledIDCoversOnlyEarlierEventsThatMayHaveBeenFiltered(t *testing.T) {
	r, e := withAFilteredEvent(t)
	r.raiseLevel()
	r.report(e, command.Outcome{First: 2, Last: 2, Kind: delivery.Delivered})
	for _, id := range []string{"1", "2", "6"} {
		r.withdraw(r.withdrawalOf(id))
	}
	require.NotContains(t, discardedOf(r.m, e, 5), uint64(2), "the present filter has selected it")

	r.send("c", "6")
	verdicts := command.VerdictRange{EmitterRef: e.EmitterRef, Epoch: e.Epoch, First: 6, Last: 6}
	require.Equal(t, command.OK, r.applyStatus(command.Verdicts{Node: e.Owner, Items: []command.VerdictRange{verdicts}}))
	r.widenFilter()

	discarded := discardedOf(r.reopen(), e, 6)
	require.Contains(t, discarded, uint64(1))
	require.NotContains(t, discarded, uint64(6), "it was accepted after the cancellation")
}

func TestAnEmitterWithTooManyCancelledIDsKnowsThatItHasLostSome(t *testing.T) {
	r, e := withAFilteredEvent(t)
	r.widenFilter()
	r.m.mu.feature = secondLevel // as in a cluster that began there
	r.m.mu.markDirty(rowFeature)

	var all []command.Command
	for i := range maxCancelledIDs {
		all = append(all, r.withdrawalOf(fmt.Sprint(i+1)))
	}
	for chunk := range slices.Chunk(all, 1000) {
		r.apply(chunk...)
	}
	require.Equal(t, Batch{First: 1}, r.m.LostDiscards(e.EmitterRef))
	require.Equal(t, []uint64{1}, discardedOf(r.reopen(), e, 5))

	r.withdraw(r.withdrawalOf("one more"))
	require.Equal(t, Batch{First: 1, Last: 5}, r.reopen().LostDiscards(e.EmitterRef))
	require.Len(t, r.reopen().mu.emitter(e.EmitterRef).discards.cancelled.lastSeq, maxCancelledIDs-cancelledChunk+1)
}

func TestGoldenSnapshotWithDiscardsRestoresForEver(t *testing.T) {
	r, e := withAFilteredEvent(t)
	r.raiseLevel()
	r.withdraw(r.withdrawalOf("1"))
	r.withdraw(r.withdrawalOf("3", 3))

	invalid := []event.Event{{ID: "6", Source: "/s", Type: "old"}}
	body, err := event.EncodeRequest(nil, event.RequestHeader{ChannelIndex: e.ChannelIndex, SpecVersion: e.ChannelVersion}, event.HashKey{}, invalid, []bool{true}, nil)
	require.NoError(t, err)
	r.apply(command.Request{Body: body})

	c := channelOf("c", singlesEmitter("e"))
	c.Type = "new"
	r.putChannel(c)

	start := command.JobStart{ID: [16]byte{1}, EmitterRef: e.EmitterRef, Target: e.EmitterIndex, FromLog: true}
	r.apply(command.AuditIntent{ID: start.ID}, command.StartOf(start, command.JobOptions{SkipDiscarded: true}))

	m := goldenSnapshot(t, "snapshot-discards.bin", r.m)
	require.Equal(t, []uint64{1, 3}, discardedOf(m, e, 5))
	require.Equal(t, Batch{First: 1, Last: 1}, m.LostDiscards(e.EmitterRef))
	require.True(t, m.Jobs()[0].SkipDiscarded)

	info, _ := m.Channel("c")
	require.True(t, info.FormerDefaults.MayHaveTyped(6, spec.DefaultType))
	require.False(t, info.FormerDefaults.MayHaveTyped(6, "old"))
}

// The original of a cancelled copy has a mark without counting as discarded, so there may be that many more.
func TestTheMarksOfRandomLogsAgreeWithTheLedger(t *testing.T) {
	compared := 0
	for seed := range uint64(10) {
		w := newWorld(t, seed)
		mayHaveForgotten := map[*channel]bool{}
		before := map[*channel]uint64{} // the last event before the entry

		w.each = func(uint64, uint64, []byte, [][]byte) {
			s := w.m.mu.state
			for _, c := range s.order {
				// The horizon moves before an entry's events are accepted.
				mayHaveForgotten[c] = mayHaveForgotten[c] || (before[c] > 0 && c.seqBelow(s.horizon) >= before[c])
				before[c] = c.seq

				for _, e := range c.emitters {
					var marks uint64
					for _, b := range e.discards.marked {
						marks += b.ones()
					}
					require.LessOrEqual(t, marks, e.discarded+w.originals)

					if lost, _ := s.lostDiscards(e); lost == 0 && e.discarded > 0 && !mayHaveForgotten[c] {
						require.GreaterOrEqual(t, marks, e.discarded)
						compared++
					}
				}
			}
		}
		w.runWithEveryCommand(150)
	}
	require.Positive(t, compared)
}
