package fsm

import (
	"bytes"
	"cmp"
	"fmt"
	"math"
	"reflect"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/spec"
	"penstock/internal/testkit/systems"
)

// inRandomLogs calls the function that check returns after every entry of some logs.
func inRandomLogs(t *testing.T, seeds uint64, check func(t *testing.T, w *world) func(index, term uint64, data []byte, results [][]byte)) {
	switch {
	case systems.Full():
		seeds *= 6
	case !systems.On(): // "make test-systems" plays all of them
		seeds = max(seeds/3, 1)
	}

	for seed := range seeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			w := newWorld(t, seed)
			w.each = check(t, w)
			w.run(300)
		})
	}
}

// checkDuringRandomLogs is inRandomLogs for a check that needs only the state. It looks after every third entry.
func checkDuringRandomLogs(t *testing.T, check func(*world)) {
	inRandomLogs(t, 6, func(_ *testing.T, w *world) func(uint64, uint64, []byte, [][]byte) {
		return func(index, _ uint64, _ []byte, _ [][]byte) {
			if index%3 == 0 {
				check(w)
			}
		}
	})
}

// requireSame is require.Equal at a fraction of its cost. It takes an empty slice for nil.
func requireSame[T any](w *world, want, got T, what string) {
	empty := func(x T) bool { v := reflect.ValueOf(x); return v.Kind() == reflect.Slice && v.Len() == 0 }
	if !reflect.DeepEqual(want, got) && !(empty(want) && empty(got)) {
		require.Equal(w.t, want, got, "%s, after entry %d", what, w.index)
	}
}

// requireThat fails the test unless the statement what is true.
func (w *world) requireThat(ok bool, what string) { requireSame(w, true, ok, what) }

// found packs the two results of a lookup into one value.
func found[T any](x T, ok bool) []any { return []any{x, ok} }

// where returns a copy with only the elements to keep.
func where[T any](all []T, keep func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(all), func(x T) bool { return !keep(x) })
}

// Two machines apply the same random log, and one reloads its checkpoint after each entry. They differ if a change is
// not saved, or if loading fails to rebuild a derived value.
func TestANodeThatRestartsAfterEveryEntryAgreesWithOneThatNeverDoes(t *testing.T) {
	view := func(m *Machine) []any {
		return []any{m.Overview(), m.Horizon(), m.Ownerships(), m.Dedup(), m.CarriedTotal(), m.LetterTotals(), m.HistoryID(), m.Hashes(), letterSlotsOf(m)}
	}

	inRandomLogs(t, 2, func(t *testing.T, w *world) func(uint64, uint64, []byte, [][]byte) {
		restarted := newHarness(t)
		return func(index, term uint64, data []byte, want [][]byte) {
			results, err := restarted.m.Apply(index, term, data)
			require.NoError(t, err)
			require.NoError(t, restarted.m.Checkpoint())
			restarted.m, err = Open(restarted.store, Config{})
			require.NoError(t, err)

			requireSame(w, want, results, "the results")
			requireSame(w, view(w.m), view(restarted.m), "the reads")

			rows := 0
			for r := range w.m.mu.allRows {
				rows++
				w.requireThat(bytes.Equal(r.Value, restarted.store.rows[string(r.Table)+string(r.Key)]), "a row of "+table(r.Table).String())
			}
			requireSame(w, rows, len(restarted.store.rows), "the number of rows")
		}
	})
}

// pendingBatches finds an emitter's closed and unresolved batches, event by event.
func (w *world) pendingBatches(e EmitterInfo) (all []Batch) {
	for seq := e.LowWater + 1; seq <= e.CutSeq; seq++ {
		if !w.m.Resolved(e.EmitterRef, seq) {
			b, ok := w.m.BatchOf(e.EmitterRef, seq)
			w.requireThat(ok && b.First <= seq && seq <= b.Last, "a pending event has a batch")
			all = append(all, b)
			seq = b.Last
		}
	}
	return all
}

// Throughout random logs, Batches returns exactly the batches that have a pending event and have been through the
// filter (decided). It and the related reads are compared with a scan of single events.
func TestAnOwnerIsOfferedExactlyItsPendingAndDecidedBatches(t *testing.T) {
	checkDuringRandomLogs(t, func(w *world) {
		for _, e := range w.m.Emitters() {
			ref := e.EmitterRef
			pending := w.pendingBatches(e)
			want := where(pending, func(b Batch) bool { return b.Last <= e.DecidedSeq })
			for _, limit := range []int{0, 1, 2, math.MaxInt} {
				requireSame(w, want[:min(limit, len(want))], w.m.Batches(ref, 0, limit), "the first batches")
			}
			for i, b := range want[:min(len(want), 4)] {
				requireSame(w, want[i+1:], w.m.Batches(ref, b.Last+1, math.MaxInt), "the later batches")
			}

			var resolved []uint64
			for seq := e.LowWater; seq < e.NextSeq; seq++ {
				if w.m.Resolved(ref, seq) {
					resolved = append(resolved, seq)
				}
				requireSame(w, w.m.Resolved(ref, seq) && w.m.Resolved(ref, seq+1), w.m.AllResolved(ref, seq, seq+1), "two resolved events")
				requireSame(w, seq+1 < e.NextSeq && !w.m.AllResolved(ref, seq+1, e.NextSeq-1), w.m.PendingAfter(ref, seq), "a later event is pending")
			}
			requireSame(w, resolved, w.m.ResolvedOf(ref, e.LowWater, e.NextSeq-1), "the resolved events")
			requireSame(w, e.NextSeq-e.LowWater-uint64(len(resolved)), e.Pending, "the pending events")

			for _, b := range want {
				in := func(seq uint64) bool { return b.First <= seq && seq <= b.Last }
				excluded, failed := w.m.Excluded(ref, b)
				requireSame(w, where(resolved[1:], in), where(excluded, func(seq uint64) bool { return seq > e.LowWater }), "the excluded events")
				requireSame(w, where(w.m.mu.emitter(ref).routing.failed, in), failed, "the events whose filter failed")
			}

			w.checkStuck(e, pending)
			stamp, waits := w.m.OldestPending(ref)
			requireSame(w, e.Pending > 0, waits, "something waits")
			if waits {
				early := w.events[e.ChannelIndex][e.LowWater].stamp - stamp
				w.requireThat(early >= 0 && early < pointSpan, "the age of the oldest pending event")
			}
		}
	})
}

// checkStuck checks that the reads about parked and retrying batches agree with their retry state.
func (w *world) checkStuck(e EmitterInfo, pending []Batch) {
	byState := map[string][]FailedDelivery{}
	for _, b := range pending {
		retry, failed := w.m.Retry(e.EmitterRef, b.Last)
		l, stuck := w.m.StuckAt(e.EmitterRef, b.Last)
		requireSame(w, failed && !retry.Head.IsZero() && e.Order != spec.OrderNone, stuck, "a batch is stuck")
		if !stuck {
			continue
		}

		requireSame(w, retry.Parked && e.OnKeyFailure == "park", l.State == StateParked, "a batch is parked")
		requireSame(w, int(b.Last-b.First+1)-len(w.m.ResolvedOf(e.EmitterRef, b.First, b.Last)), l.StuckEvents, "the stuck events")
		requireSame(w, w.m.DeadLetterID(e.EmitterRef, retry.Head), l.ID, "the id of a stuck batch")
		requireSame(w, found(l, true), found(w.m.FindStuck(l.ID)), "a stuck batch by its id")
		byState[l.State] = append(byState[l.State], l)
	}

	for _, state := range []string{StateParked, StateRetrying} {
		requireSame(w, byState[state], w.m.DeadLetters(e.Channel, e.Emitter, state), "the stuck batches")
	}

	var wantEvents uint64
	for _, l := range byState[StateParked] {
		wantEvents += uint64(l.StuckEvents)
	}
	batches, events := w.m.Parked(e.EmitterRef)
	requireSame(w, uint64(len(byState[StateParked])), batches, "the parked batches")
	requireSame(w, wantEvents, events, "the parked events")
}

// paged returns the letters of all pages of a query.
func (w *world) paged(q LetterQuery) (all []FailedDelivery) {
	for more := true; more; {
		var page []FailedDelivery
		page, q.After, more = w.m.FailedDeliveryPage(q)
		w.requireThat(len(page) == q.Limit || !more, "a page is full")
		all = append(all, page...)
	}
	return all
}

// Throughout random logs, the pages, filters, totals and single lookups of dead letters agree with the full list.
func TestEveryWayToListDeadLettersShowsTheSameOnes(t *testing.T) {
	checkDuringRandomLogs(t, func(w *world) {
		all := allLetters(w.m)
		requireSame(w, all, w.paged(LetterQuery{Limit: 7}), "all pages")
		requireSame(w, where(all, func(l FailedDelivery) bool { return l.State == StatePoison }), w.m.DeadLetters("", "", StatePoison), "the poison")

		replayable := where(all, func(l FailedDelivery) bool {
			inJob := slices.ContainsFunc(w.m.Jobs(), func(j Job) bool {
				return (!j.State.Final() || j.Stopping) && !j.FromLog && !j.Move && j.EmitterRef == l.EmitterRef
			})
			return l.State == StateDead && !l.Rejected && int(l.Redeliveries) < l.MaxRetries && !inJob
		})
		requireSame(w, replayable, w.paged(LetterQuery{Limit: 50, Replayable: true}), "the letters for a scheduled replay")

		totals := w.m.LetterTotals()
		for _, e := range w.m.Emitters() {
			own := where(all, func(l FailedDelivery) bool { return l.EmitterRef == e.EmitterRef })
			want := LetterTotals{Channel: e.Channel, Emitter: e.Emitter, EmitterRef: e.EmitterRef}
			settled := e.LowWater + 1
			for _, l := range own {
				want.count(l)
				settled = min(settled, l.Seq)
			}
			requireSame(w, len(own) > 0, slices.Contains(totals, want), "the totals of an emitter")
			requireSame(w, settled, w.m.SettledBelow(e.EmitterRef), "the settled events")

			for _, l := range own[:min(len(own), 6)] {
				requireSame(w, found(l, true), found(w.m.DeadLetterOf(e.EmitterRef, l.Seq)), "a letter by its number")
				requireSame(w, found(l.Position, true), found(w.m.LetterPosition(e.ChannelIndex, l.Seq)), "the position of a letter")

				_, placed := w.m.LetterPosition(e.ChannelIndex, l.Seq+1)
				requireSame(w, slices.ContainsFunc(all, func(x FailedDelivery) bool { return x.ChannelIndex == e.ChannelIndex && x.Seq == l.Seq+1 }), placed, "only a letter has one")

				batch := where(own, func(x FailedDelivery) bool { return x.Seq == l.Seq || (x.BatchID == l.BatchID && l.BatchID != "") })
				requireSame(w, batch, w.m.BatchLetters(e.EmitterRef, l.Seq), "the letters of a batch")

				_, open := w.m.DeadLetterOf(e.EmitterRef, l.Seq+1)
				requireSame(w, slices.ContainsFunc(own, func(x FailedDelivery) bool { return x.Seq == l.Seq+1 }), open, "the next event is a letter")
				requireSame(w, open, len(w.m.BatchLetters(e.EmitterRef, l.Seq+1)) > 0, "the next event has a batch of letters")
			}
		}
	})
}

func (t *LetterTotals) count(l FailedDelivery) {
	n := &t.Dead
	oldest := &t.OldestDead
	if l.State == StatePoison {
		n = &t.Poison
		oldest = &t.OldestPoison
	}
	if *n++; *n == 1 || l.Stamp < *oldest {
		*oldest = l.Stamp
	}
	if l.Claimed {
		t.Claimed++
	}
}

// needed returns the events of a channel that some emitter may still read.
func (w *world) needed(c ChannelInfo) map[uint64]bool {
	seqs := map[uint64]bool{}
	for _, l := range w.m.DeadLetters(c.Name, "", "") {
		seqs[l.Seq] = true
	}
	for _, e := range where(w.m.Emitters(), func(e EmitterInfo) bool { return e.ChannelIndex == c.Index }) {
		for _, b := range append(w.pendingBatches(e), Batch{e.CutSeq + 1, c.Seq}) {
			for seq := b.First; seq <= b.Last; seq++ { // both ends make the id of a batch
				if e.Filtered == 0 || seq == b.First || seq == b.Last || !w.m.Resolved(e.EmitterRef, seq) {
					seqs[seq] = true
				}
			}
		}
	}
	return seqs
}

// NeededBelow tells the leader which events to copy forward (carry) before it can delete the log below an index.
// Throughout random logs, it must list each such event once, and none that no emitter will read again.
func TestNeededBelowListsEveryEventThatHoldsTheFloorAndNoOther(t *testing.T) {
	type eventKey struct{ channelIndex, seq uint64 }

	checkDuringRandomLogs(t, func(w *world) {
		below := w.index + 1 - w.index%17 // at varying distances from the end of the log
		all := w.m.NeededBelow(below, math.MaxInt32)

		// A limit shortens the list, but never empties it.
		for _, limit := range []int{1, 3} {
			n := len(w.m.NeededBelow(below, limit))
			w.requireThat(n <= limit, "a list keeps to its limit")
			requireSame(w, len(all) > 0, n > 0, "a limited list has something")
		}

		// Expand the listed ranges into events. An event's location is the entry to which it was carried, or 0 if it never was.
		listedLocations := map[eventKey]uint64{}
		for _, listed := range all {
			for seq := listed.First; seq <= listed.Last; seq++ {
				key := eventKey{listed.ChannelIndex, seq}
				_, twice := listedLocations[key]
				w.requireThat(!twice, "an event is listed once")
				listedLocations[key] = listed.Location
			}
		}

		// Check the list against every event that was ever accepted.
		for _, c := range w.m.Channels() {
			needed := w.needed(c)
			for i, original := range w.events[c.Index] {
				seq := uint64(i + 1)

				// A carried event has a location, but keeps its original position and sequence number.
				location := uint64(0)
				if run, ok := w.m.Carried(c.Index, seq); ok && run.First <= seq {
					location = run.Location
					requireSame(w, original.Position, run.Position(seq), "the position of a carried event")
					requireSame(w, found(seq, true), found(run.SeqAt(original.Position)), "the number of a carried event")
					w.checkCarriedAround(c, run, seq)
				}

				listedAt, isListed := listedLocations[eventKey{c.Index, seq}]
				if isListed {
					w.requireThat(needed[seq] && listedAt == location && listedAt < below, "a listed event is needed, where the list says")
				}
				if needed[seq] {
					newestCopy := max(location, original.Index)
					w.requireThat(isListed || newestCopy >= below, "a needed event is listed")
					w.requireThat(w.m.Floor() <= newestCopy, "the floor keeps a needed event")
				}
			}
		}

		neededBytes, totalBytes := w.m.NeededEstimate(below)
		w.requireThat(neededBytes <= totalBytes, "the needed bytes are a part of all")
	})
}

// checkCarriedAround looks up the run of the carried event seq by position.
func (w *world) checkCarriedAround(c ChannelInfo, run CarriedRun, seq uint64) {
	p := run.Position(seq)
	at, ok := w.m.CarriedAt(c.Index, p)
	w.requireThat(ok && at.First == run.First, "the run at a position")

	before, ok := w.m.CarriedBefore(c.Index, p)
	first, _ := w.m.Carried(c.Index, 0)
	w.requireThat(ok == (seq > first.First) && before.First < seq && (seq == run.First || before.First == run.First), "the run before a position")

	p.Ordinal++
	_, ok = run.SeqAt(p)
	w.requireThat(ok == (seq < run.Last), "a run has a later event")
}

// checkStretch checks the reads that lead from an index or a time to the entry of the event seq.
func (w *world) checkStretch(c ChannelInfo, seq uint64) {
	events := w.events[c.Index]
	x := events[seq-1]
	s, ok := w.m.StretchAt(c.Index, x.Index)
	w.requireThat(ok && s.From <= x.Index && seq <= s.LastSeq, "an event lies in its stretch")

	last := events[s.LastSeq-1]
	w.requireThat(last.Index <= s.To && (s.LastSeq == c.Seq || s.To < events[s.LastSeq].Index), "the end of a stretch")

	w.requireThat(w.m.EntryFrom(c.Index, x.Index) == x.Index && w.m.EntryUpTo(c.Index, x.Index, x.stamp) == x.Index, "an event's entry is listed")
	w.requireThat(w.m.EntryUpTo(c.Index, math.MaxUint64, x.stamp) >= x.Index, "an entry by its time alone")
	if seq < c.Seq && events[seq].Index > x.Index && x.Index >= w.m.Horizon() {
		next := events[seq].Index
		w.requireThat(w.m.EntryFrom(c.Index, x.Index+1) == next && w.m.EntryUpTo(c.Index, next-1, math.MaxInt64) == x.Index, "no other entry is listed")
	}
}

// Readers locate events through a sparse index of points. Throughout random logs, lookups by sequence number, log index
// and time must lead to each event from the oldest readable entry (the horizon) on.
func TestAReaderFindsEveryEventAboveTheHorizon(t *testing.T) {
	checkDuringRandomLogs(t, func(w *world) {
		for _, c := range w.m.Channels() {
			events := w.events[c.Index]

			// Every seventh event is checked, from the newest down to the horizon.
			for i := len(events) - 1; i >= 0 && events[i].Index >= w.m.Horizon(); i -= 7 {
				x, seq := events[i], uint64(i+1)
				p, ok := w.m.Point(c.Index, seq)
				w.requireThat(ok && p.Seq <= seq && events[p.Seq-1].Index == p.Index, "a point lies before its event")
				w.requireThat(seq-p.Seq < pointEvents+60, "a point lies near its event") // An entry has up to 60 events here.

				w.requireThat(w.m.IndexBefore(c.Index, x.stamp) < x.Index && w.m.IndexBefore(c.Index, x.stamp+1) > 0, "the index before a time")
				from := w.m.SeqFrom(c.Index, x.Index)
				w.requireThat(from == c.Seq+1 || (events[from-1].Index >= x.Index && events[max(from, 2)-2].Index <= events[from-1].Index), "the first event from an index")
				w.requireThat(x.stamp <= w.m.Stamp()-int64(c.Spec.Retention.Keep) || w.m.Kept() <= x.Index, "a young event is kept")
				w.checkStretch(c, seq)
			}
		}

		for _, j := range where(w.m.Jobs(), func(j Job) bool { return j.FromLog && !j.State.Final() }) {
			w.requireThat(w.m.KeptForJobs() <= w.events[j.ChannelIndex][j.Next-1].Index, "the next event of a job is kept")
		}
	})
}

// The machine keeps running totals of the memory and log space that channels hold. Throughout random logs, they must
// equal a fresh count.
func TestTotalsAreTheSumsOfTheirParts(t *testing.T) {
	checkDuringRandomLogs(t, func(w *world) {
		var rows FailureCounts
		var carried CarriedTotal
		var dedup uint64
		var sum Holding
		each, all := w.m.Holdings()

		for _, c := range w.m.Channels() {
			own := w.failureCountsOf(c)
			spans := carried.Spans
			for _, run := range w.m.mu.channels[c.Index].carried.runs {
				carried = CarriedTotal{carried.Events + run.count, carried.Bytes + run.bytes, carried.Spans + uint64(len(run.spans))}
			}

			got, _ := w.m.FailureCountsOf(c.Index)
			requireSame(w, own, got, "the rows of a channel")

			var h Holding
			if i := slices.IndexFunc(each, func(h Holding) bool { return h.Channel == c.Name }); i >= 0 {
				h = each[i]
			}
			requireSame(w, own, h.FailureCounts, "the rows that a channel holds")
			requireSame(w, int64(carried.Spans-spans), h.Ranges, "the ranges that a channel holds")
			requireSame(w, len(w.needed(c)) > 0, h.Needed > 0, "a channel holds the log")

			rows = FailureCounts{rows.Letters + own.Letters, rows.Retries + own.Retries}
			dedup += c.DedupBytes
			sum = Holding{FailureCounts: rows, Needed: sum.Needed + h.Needed, Pinned: sum.Pinned + h.Pinned, Ranges: sum.Ranges + h.Ranges}
		}

		_, allRows := w.m.FailureCountsOf(0)
		requireSame(w, rows, allRows, "the total of rows")
		requireSame(w, sum, all, "the total of holdings")
		requireSame(w, carried, w.m.CarriedTotal(), "the total of carried events")
		requireSame(w, int64(carried.Spans), w.m.CarriedSpans(), "the total of carried spans")
		requireSame(w, dedup, w.m.Dedup().Bytes, "the total of dedup bytes")

		want := Overview{Index: w.index, Term: w.term, Floor: w.m.Floor(), Channels: len(w.m.Channels()), DeadLetters: uint64(len(allLetters(w.m)))}
		for _, e := range w.m.Emitters() {
			want.Emitters++
			want.Pending += e.Pending
		}
		got := w.m.Overview()
		_, want.Hash, _ = w.m.StateHash()
		requireSame(w, want, got, "the overview")
	})
}

// failureCountsOf counts a channel's dead letters and retries one by one.
func (w *world) failureCountsOf(c ChannelInfo) (rows FailureCounts) {
	for _, e := range where(w.m.Emitters(), func(e EmitterInfo) bool { return e.ChannelIndex == c.Index }) {
		open := int64(e.Dead + e.Poison)
		slots := int64(0)
		for _, d := range w.m.mu.emitter(e.EmitterRef).letters {
			slots += int64(len(d.letters))
		}
		rows.Letters += open + (slots-open)/closedPerLetter
		rows.Retries += int64(len(where(w.pendingBatches(e), func(b Batch) bool { _, ok := w.m.Retry(e.EmitterRef, b.First); return ok })))
	}
	return rows
}

// Throughout random logs, looking up one channel, emitter, source, job or audit record gives the same value as listing
// them all.
func TestALookUpFindsWhatTheListShows(t *testing.T) {
	checkDuringRandomLogs(t, func(w *world) {
		for _, c := range w.m.Channels() {
			requireSame(w, found(c, true), found(w.m.ChannelByIndex(c.Index)), "a channel by its index")
			requireSame(w, found(c, true), found(w.m.ChannelIs(c.Name, c.Spec.Canonical())), "a channel by its spec")
			view := w.m.OffsetsView(c.Name)
			requireSame(w, w.m.OffsetsVersions()[c.Name], view.Version, "the version of offsets")
			for _, o := range view.Offsets {
				requireSame(w, found(o.Offset, true), found(w.m.Offset(c.Name, o.Source, o.Partition)), "an offset")
			}
		}

		w.requireThat(slices.IsSortedFunc(w.m.Channels(), func(a, b ChannelInfo) int { return cmp.Compare(a.Name, b.Name) }), "channels come by name")
		owned := w.m.Ownerships()
		requireSame(w, len(w.m.Emitters())+len(w.m.Sources()), len(owned), "the number of owned things")
		for _, o := range owned {
			requireSame(w, found(o, true), found(w.m.Ownership(o.Ref)), "an ownership")
		}

		for _, e := range w.m.Emitters() {
			requireSame(w, found(e, true), found(w.m.EmitterNamed(e.ChannelIndex, e.Emitter)), "an emitter by its name")
		}

		for _, x := range w.m.Sources() {
			requireSame(w, found(x, true), found(w.m.Source(x.Index)), "a source")
			_, _, resumes := w.m.ResumePoint(x.Index)
			requireSame(w, !x.Removed, resumes, "a source resumes")
		}

		for _, j := range w.m.Jobs() {
			requireSame(w, found(j, true), found(w.m.Job(j.ID)), "a job")
		}
		w.checkAudit()
	})
}

// checkAudit compares the queries of the audit trail with a plain scan.
func (w *world) checkAudit() {
	var all []AuditRecord
	size := 0
	w.m.ScanAudit(func(r *AuditRecord) { all, size = append(all, *r), size+r.Size() })
	requireSame(w, size, w.m.mu.audit.bytes, "the bytes of the trail")
	requireSame(w, all[:min(len(all), 100)], w.m.Audit(AuditQuery{}), "the trail")

	open := where(all, func(r AuditRecord) bool { return r.Open })
	requireSame(w, open, w.m.Audit(AuditQuery{OpenOnly: true}), "the open intents")
	n, oldest := w.m.OpenIntents()
	requireSame(w, len(open), n, "the number of open intents")
	requireSame(w, append(open, AuditRecord{})[0].At, oldest, "the time of the oldest open intent, or zero")

	if len(all) < 4 {
		return
	}
	requireSame(w, found(all[1], true), found(w.m.AuditOf(all[1].ID)), "a record by its id")
	requireSame(w, all[2:4], w.m.Audit(AuditQuery{After: all[1].Seq, Limit: 2}), "a page of the trail")
	requireSame(w, all[1:3], w.m.Audit(AuditQuery{After: all[0].Seq, Before: all[3].Seq}), "the records between two")
	requireSame(w, nil, w.m.Audit(AuditQuery{After: all[3].Seq, Before: all[0].Seq}), "an empty range")

	newest := where(all[1:], func(r AuditRecord) bool { return r.Action != "job.end" })
	slices.Reverse(newest)
	requireSame(w, newest, w.m.Audit(AuditQuery{After: all[0].Seq, Newest: true, Action: "dlq.*", Limit: 1000}), "the newest records")
}
