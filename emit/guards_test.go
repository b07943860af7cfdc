package emit

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit/sink"
	"penstock/emit/target"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// idleRunner returns a runner without a loop, so that a test can take its steps one by one.
func (w *harness) idleRunner(cfg Config) *runner {
	r := newRunner(w.t.Context(), cfg.WithDefaults(), Deps{Source: w, Proposer: w, DeadLetters: w, Lease: w, Target: w.target(cfg), Budget: w.budget})
	w.t.Cleanup(func() { r.cutOff(); r.stopWrites(); r.reader.close(); r.attempts.Close() })
	return r
}

func (r *runner) push() *push { return r.mode.(*push) }

func (r *runner) setTarget(to *target.Target) {
	r.deps.Target = to
	r.push().chooser.throttle = to
}

func seqsOf(deliveries []Delivery) (seqs []uint64) {
	for _, d := range deliveries {
		seqs = append(seqs, d.Seq)
	}
	return seqs
}

func TestAnAtMostOnceEmitterSendsOnlyWhatNoEarlierRunMayHaveSent(t *testing.T) {
	for _, c := range []struct {
		semantics spec.Semantics
		prior     Prior
		want      delivery.Kind
	}{
		{spec.AtMostOnce, Prior{Attempts: 1}, delivery.Lost},
		{spec.AtLeastOnce, Prior{Attempted: true}, delivery.Delivered},
		{spec.ExactlyOnce, Prior{Attempted: true, Attempts: 1}, delivery.Delivered},
	} {
		synctest.Test(t, func(t *testing.T) {
			w, cfg := newHarness(t), config()
			cfg.Semantics, w.prior[1] = c.semantics, c.prior
			w.add(1)
			stop := w.start(cfg)
			time.Sleep(time.Minute)
			noError(t, stop)
			require.Equal(t, c.want, w.kind(1), "%+v", c)
		})
	}
}

func TestAFinalOutcomeCoversOnlyTheEventsThatTheEmitterHad(t *testing.T) {
	for kind, response := range map[delivery.Kind]Result{
		delivery.Delivered: {OK: true}, delivery.Dead: {Class: delivery.ClassPermanent}, delivery.Poison: {Class: delivery.ClassPoison},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			w.add(6)
			w.resolved[1], w.resolved[4], w.resolved[6], w.deliver = delivery.Lost, delivery.Lost, delivery.Lost, result(response)
			stop := w.start(config())
			time.Sleep(time.Second)
			noError(t, stop)
			require.Len(t, w.outcomes, 2)
			for i, want := range [][2]uint64{{2, 3}, {5, 5}} {
				o := w.outcomes[i]
				require.Equal(t, []any{kind, want}, []any{o.Kind, [2]uint64{o.First, o.Last}})
				if kind != delivery.Delivered {
					require.Equal(t, []any{"c1", 2 - i, 100 + o.First}, []any{o.BatchID, len(o.Positions), o.Positions[0].Index})
				}
			}
		})
	}
}

func TestTheRecordOfADeadLetterHasAllThatTheEmitterKnows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, cfg := newHarness(t), config()
		cfg.Emitter.Retry.MaxAttempts, w.deliver = 2, result(transient())
		w.add(2)
		stop := w.start(cfg)
		time.Sleep(time.Minute)
		noError(t, stop)
		got, d, last := w.letters[1], w.batches[0].Deliveries[1], w.began.Add(w.sent("c1")[1])
		require.Len(t, got.History, 2)
		require.Equal(t, DeadLetter{
			Channel:     "ch",
			Emitter:     "em",
			EmitterRef:  cfg.EmitterRef,
			Node:        "n1",
			Epoch:       7,
			BatchID:     "c1",
			Seq:         2,
			Position:    d.Position,
			Event:       d.Event,
			Class:       delivery.ClassTransient,
			Status:      503,
			Cause:       "retry.max_attempts 2 used up",
			Reason:      "503",
			Attempts:    2,
			History:     got.History,
			FirstFailed: w.began,
			LastFailed:  last,
			At:          last,
			Limits:      delivery.Limits{TTL: 30 * time.Minute, MaxAttempts: 2, MaxRetries: 5},
		}, got)
	})
}

func TestEveryReportOfABatchIsLaterThanTheLastWhateverTheClockDoes(t *testing.T) {
	last := time.Unix(100, 0)
	for _, step := range []time.Duration{-time.Hour, 0, 1} {
		require.Equal(t, last.Add(1), (&trackedBatch{lastFailed: last}).newOutcome(last.Add(step)).At)
	}
}

func TestTheWindowIsAskedForTheLastOutcomeOfABatch(t *testing.T) {
	for want, deliveries := range map[uint64][]Delivery{
		1: {{Seq: 1}, {Seq: 2}, {Seq: 3}},
		2: {{Seq: 1}, {Seq: 2, Poison: true}, {Seq: 3, Poison: true}},
		3: {{Seq: 1}, {Seq: 3}, {Seq: 4}},
		4: {{Seq: 3, Poison: true, Reason: "a"}, {Seq: 4, Poison: true, Reason: "b"}},
	} {
		require.Equal(t, want, lastRangeStart(deliveries))
	}
	r := newHarness(t).idleRunner(config())
	r.cfg.Window = 10
	r.track(&Batch{First: 8, Last: 8}, []Delivery{{Seq: 8}})
	require.Equal(t, []bool{false, true}, []bool{r.beyond(17), r.beyond(18)})
	r.track(&Batch{First: 5, Last: 5}, []Delivery{{Seq: 5}})
	require.Equal(t, []bool{false, true}, []bool{r.beyond(14), r.beyond(15)}, "an older batch has come back from the spill")
	r.spill.count, r.spill.byKey[1] = 2, &fifo[uint64]{items: []uint64{3, 9}}
	require.Equal(t, []bool{false, true}, []bool{r.beyond(12), r.beyond(13)}, "a spilled batch is unresolved too")
}

func TestAReloadGivesOnlyThePendingGoodEventsOfItsOwnBatch(t *testing.T) {
	w := newHarness(t)
	for range 4 {
		w.add(2)
	}
	w.batches[0].Deliveries[0].Poison, w.batches[2].Deliveries[0].Poison = true, true
	w.resolved[3], w.resolved[4], w.resolved[6] = delivery.Delivered, delivery.Delivered, delivery.Delivered
	r := w.idleRunner(config())
	got, gone, err := r.reader.reload(t.Context(), 1)
	require.Equal(t, []any{[]uint64{2}, false, nil}, []any{seqsOf(got), gone, err})
	_, gone, _ = r.reader.reload(t.Context(), 5)
	require.True(t, gone, "only its poison is pending")
	w.resolved[5] = delivery.Poison
	_, gone, _ = r.reader.reload(t.Context(), 3)
	require.True(t, gone, "the source responds with a later batch")
	w.source = func() error { return errRejected }
	_, gone, err = r.reader.reload(t.Context(), 7)
	require.Equal(t, []any{false, errRejected}, []any{gone, err})
}

func TestTheReaderNeverTakesABatchTwice(t *testing.T) {
	r := newHarness(t).idleRunner(config()).reader
	r.advance(&Batch{First: 3, Last: 5})
	for first, want := range map[uint64]bool{3: false, 5: false, 6: true} {
		r.next.c = Batch{First: first, Last: 9}
		_, ok := r.take()
		require.Equal(t, want, ok, first)
	}
}

func TestNoBatchOvertakesASpilledOneOfItsKey(t *testing.T) {
	cfg := config()
	cfg.Order = spec.OrderKey
	for _, c := range []struct {
		keys           []uint64
		waits, spilled bool
	}{
		{[]uint64{7}, false, true}, {[]uint64{7, 7}, false, true}, {[]uint64{8, 9}, false, false},
		{[]uint64{7, 8}, true, false}, {[]uint64{8, 7}, true, false}, {[]uint64{7, 0, 7}, true, false}, {[]uint64{8, 7, 8}, true, false},
	} {
		w := newHarness(t)
		w.add(1, 7)
		w.add(len(c.keys), c.keys...)
		r := w.idleRunner(cfg)
		r.spill.count, r.spill.byKey[7] = 1, &fifo[uint64]{items: []uint64{1}}
		r.reader.after, r.reader.next.c = 1, w.batches[1]
		r.onRead()
		require.Equal(t, []bool{c.waits, c.spilled, !c.waits && !c.spilled}, []bool{r.reader.after == 1, r.spill.count == 2, r.waiting == 1}, "%v", c.keys)
	}
}

func TestARefillAdmitsOnlyTheBatchThatWasSpilled(t *testing.T) {
	w := newHarness(t)
	for range 3 {
		w.add(1, 7)
	}
	r := w.idleRunner(config())
	r.spill.count, r.spill.byKey[7], r.reader.after = 2, &fifo[uint64]{items: []uint64{1, 3}}, 3
	r.cfg.Resolved = func(_, last uint64) bool { return last < 3 }
	r.onRefill(&readDone{spillKey: 7, err: errRejected})
	require.Equal(t, 2, r.spill.count, "a failed read forgets nothing while the last batch is pending")
	r.onRefill(&readDone{spillKey: 7, c: w.batches[2]})
	require.Zero(t, r.waiting, "the first was resolved meanwhile")
	r.onRefill(&readDone{spillKey: 7, c: w.batches[2]})
	require.Equal(t, []int{1, 0, 0}, []int{r.waiting, r.spill.count, len(r.spill.byKey)})
}

func TestAnOutageGivesUpOnlyWhatHasWaitedForAWholeTTL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ttl = time.Hour
		r, now := newHarness(t).idleRunner(config()), time.Now()
		old, recent := now.Add(-ttl), now.Add(1-ttl)
		r.push().outage.samples = []backlogSample{{old, 10}, {recent, 20}}
		for name, c := range map[string]struct {
			batch trackedBatch
			open  time.Time
			want  bool
		}{
			"its own failure":             {trackedBatch{last: 30, pushed: pushRecord{failedHere: true}, firstFailed: old}, now, true},
			"a recent failure":            {trackedBatch{last: 30, pushed: pushRecord{failedHere: true}, firstFailed: recent}, now, false},
			"a failure in an earlier run": {trackedBatch{last: 30, firstFailed: old}, now, false},
			"a pause":                     {trackedBatch{last: 30, pushed: pushRecord{failedHere: true}, firstFailed: old, paused: 1}, now, false},
			"behind the breaker":          {trackedBatch{first: 9, last: 10}, old, true},
			"a recent breaker":            {trackedBatch{first: 9, last: 10}, recent, false},
			"a recent last event":         {trackedBatch{first: 10, last: 11}, old, false},
			"parked":                      {trackedBatch{last: 10, pushed: pushRecord{failedHere: true}, firstFailed: old, keys: []uint64{1}}, old, false},
		} {
			require.Equal(t, c.want, r.push().spentInOutage(&c.batch, c.open, now, ttl), name)
		}
	})
}

func TestAnEmitterGivesUpWithoutAnAttemptOnlyIfItMay(t *testing.T) {
	for name, change := range map[string]func(*runner){
		"":                 func(*runner) {},
		"at most once":     func(r *runner) { r.cfg.Semantics = spec.AtMostOnce },
		"none failed":      func(r *runner) { r.push().anyFailed = false },
		"no lease":         func(r *runner) { r.leaseLost = true },
		"stopping":         func(r *runner) { r.stop.stopping = true },
		"a blocked volume": func(r *runner) { r.letters.blocked = true },
		"no free slot":     func(r *runner) { r.slots.used = r.slots.size },
		"a closed breaker": func(r *runner) {
			r.setTarget(NewTarget(r.cfg, nil, r.deps.Lease, nil))
		},
		"no ttl": func(r *runner) { r.cfg.Emitter.Retry.TTL = 0 },
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			w.add(1)
			r := w.idleRunner(config())
			r.admit(w.batches[0])
			batch := r.admitted.front()
			r.push().anyFailed, batch.pushed.failedHere, batch.firstFailed = true, true, time.Now().Add(-time.Hour)
			for !r.deps.Target.Status().Open {
				tell(r.deps.Target, transient())
			}
			change(r)
			r.push().giveUpSpent(time.Now())
			require.Equal(t, name == "", batch.phase == phaseGivingUp, name)
			r.attempts.Close()
			require.Empty(t, w.order())
		})
	}
}

func TestAFailedWriteOrProposalKeepsEverythingInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		r := w.idleRunner(config())
		for i := range 4 {
			w.add(1)
			batch := r.track(&w.batches[i], w.batches[i].Deliveries)
			r.letters.add(batch, delivery.Dead, delivery.ClassPermanent, "no", batch.newOutcome(time.Now()))
			if i == 2 {
				r.letters.flush(t.Context(), time.Now())
			}
		}
		<-r.letters.done
		r.onWritten(errRejected)
		require.True(t, r.outbox.empty())
		for r.letters.unwritten() > 0 {
			time.Sleep(time.Second)
			r.letters.flush(t.Context(), time.Now())
			r.onWritten(<-r.letters.done)
		}
		r.cfg.OutcomeBatch, w.journal = 3, nil
		w.propose = func([]Outcome) error { return ErrStaleEpoch }
		r.outbox.flush(t.Context(), time.Now(), true)
		require.Empty(t, r.outbox.take(<-r.outbox.done))
		w.propose = nil
		for !r.outbox.empty() {
			r.outbox.flush(t.Context(), time.Now(), true)
			r.onCommitted(r.outbox.take(<-r.outbox.done))
		}
		require.Equal(t, []string{"dead 1-1", "dead 2-2", "dead 3-3", "dead 4-4"}, w.events())
		require.Zero(t, r.waiting)
	})
}

func TestARunIsDrainedOnlyWhenNothingIsUnderWay(t *testing.T) {
	for name, change := range map[string]func(*runner){
		"":                  func(*runner) {},
		"an attempt":        func(r *runner) { r.slots.used = 1 },
		"a queued letter":   func(r *runner) { r.letters.queued = make([]unwrittenLetter, 1) },
		"a write":           func(r *runner) { r.letters.writing = make([]unwrittenLetter, 1) },
		"a queued outcome":  func(r *runner) { r.outbox.queued = make([]report, 1) },
		"a running propose": func(r *runner) { r.outbox.proposing = make([]report, 1) },
	} {
		r, now := newHarness(t).idleRunner(config()), time.Unix(100, 0)
		r.beginStop(now, time.Second)
		change(r)
		end, _ := r.drained(now)
		require.Equal(t, name == "", end, name)
	}
}

func TestAStopDropsAnnouncementsAndNoOtherOutcome(t *testing.T) {
	o := newHarness(t).idleRunner(config()).outbox
	for _, kind := range []delivery.Kind{delivery.Delivered, delivery.Attempted, delivery.Lost, delivery.Failed, delivery.Dead} {
		o.note(&trackedBatch{}, kind, Outcome{})
	}
	require.Len(t, o.dropAnnouncements(), 1)
	require.Equal(t, 4, o.uncommitted())
}

func TestADiscardEndsOnlyABatchThatIsResolvedWhole(t *testing.T) {
	for _, resolved := range []uint64{1, 3} {
		synctest.Test(t, func(t *testing.T) {
			w, cfg := newHarness(t), config()
			cfg.Order, w.deliver = spec.OrderTotal, result(transient())
			cfg.Resolved = func(first, last uint64) bool { return first == resolved && last == resolved }
			w.add(3)
			w.add(1)
			w.resolved[resolved] = delivery.Dead
			stop := w.start(cfg)
			time.Sleep(10 * time.Second)
			noError(t, stop)
			require.Greater(t, len(w.sent("c1")), 2)
			require.Empty(t, w.sent("c4"))
		})
	}
}

func TestAMemberOfAJoinIsDeliveredOnlyIfAllItsEventsAre(t *testing.T) {
	for _, order := range []spec.Order{spec.OrderNone, spec.OrderKey, spec.OrderTotal} {
		for failed := uint64(4); failed <= 6; failed++ {
			for _, class := range []delivery.Class{delivery.ClassTransient, delivery.ClassPermanent} {
				w, j := newHarness(t), new(join)
				r := w.idleRunner(joinConfig(order))
				d := attemptDone{sent: target.Sent{Fate: target.Responded, Result: Result{Class: class, Failures: map[uint64]sink.Failure{failed: {Class: class}}}}}
				for i := range 3 {
					w.add(3, 1)
					j.members, d.payloads = append(j.members, r.track(&w.batches[i], w.batches[i].Deliveries)), append(d.payloads, w.batches[i].Deliveries)
				}
				r.push().shareResponse(j, &d)
				require.True(t, j.members[0].pushed.joinResult.OK)
				require.False(t, j.members[1].pushed.joinResult.OK)
				heldBack := order != spec.OrderNone && class == delivery.ClassTransient
				require.Equal(t, heldBack, j.members[2].pushed.joinResult == nil, "order %s, event %d, %s", order, failed, class)
			}
		}
	}
}

func TestAJoinSendsNothingIfAnyMemberCannotBeReloaded(t *testing.T) {
	for _, gone := range []bool{true, false} {
		w, j := newHarness(t), new(join)
		r := w.idleRunner(joinConfig(spec.OrderNone))
		for i := range uint64(3) {
			w.add(1)
			j.members = append(j.members, &trackedBatch{first: i + 1, last: i + 1})
		}
		j.leader = j.members[0]
		j.leader.pushed.permit, _ = r.deps.Target.Admit(time.Now(), target.Request{Kind: target.Urgent})
		if gone {
			w.resolved[1] = delivery.Dead
		} else {
			w.source = func() error { w.source = nil; return errRejected }
		}
		d := r.push().sendJoin(j, make([][]Delivery, len(j.members)))
		require.Empty(t, w.order())
		require.False(t, d.concernsMembers())
	}
}
