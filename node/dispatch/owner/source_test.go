package owner

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/emit"
	"penstock/emit/budget"
	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
	"penstock/node/storage/logread"
)

func delivered(first, last uint64) command.Outcome {
	return command.Outcome{First: first, Last: last, Kind: delivery.Delivered, Attempts: 1, At: 1}
}

// walk takes every pending batch from the source.
func walk(t *testing.T, s *source, after uint64) (all []emit.Batch) {
	t.Helper()
	for {
		ctx, cancel := context.WithCancel(context.Background())
		if _, more := s.nextBatch(after); !more {
			cancel() // it would wait
		}
		c, err := s.Next(ctx, after)
		cancel()
		if errors.Is(err, context.Canceled) {
			return all
		}
		require.NoError(t, err)
		require.Greater(t, c.First, after)
		all, after = append(all, c), c.Last
	}
}

func ids(all []emit.Batch) (out []string) {
	for _, c := range all {
		text := fmt.Sprintf("%d-%d:", c.First, c.Last)
		for _, d := range c.Deliveries {
			text += fmt.Sprintf(" %d=%s@%s", d.Seq, d.Event.ID, d.Position)
		}
		out = append(out, text)
	}
	return out
}

func TestBatchesComeInLogOrderWithAcceptedEventsOnly(t *testing.T) {
	b, _ := testbed.NewOnWAL(t)
	b.Put(orders(cutting(2)))
	e := owned(b)

	// The second "a" and the second "c" are duplicates, so they have a position but get no sequence number.
	one, _ := b.Commit(b.Request("orders", "a", "b", "a"), b.Request("orders", "c"))
	two, _ := b.Commit(b.Request("orders", "c", "d", "e", "f"))

	all := walk(t, sourceOf(b, 1<<20), 0)
	require.Equal(t, []string{
		fmt.Sprintf("1-2: 1=a@%d.0 2=b@%d.1", one, one),
		fmt.Sprintf("3-4: 3=c@%d.3 4=d@%d.1", one, two),
		fmt.Sprintf("5-6: 5=e@%d.2 6=f@%d.3", two, two),
	}, ids(all))

	for _, c := range all {
		first, last := c.Deliveries[0].Position, c.Deliveries[len(c.Deliveries)-1].Position
		require.Equal(t, b.Machine.BatchID(e.EmitterRef, first, last), c.ID)
	}
}

// A batch's id depends only on its members. It is the same for every reader and every read, even if some members are
// resolved (I6, P6).
func TestBatchKeepsItsIDAndOmitsOnlyResolvedEvents(t *testing.T) {
	b := testbed.New(t)
	b.Put(orders(cutting(4)))
	e := owned(b)
	for i := range 8 {
		b.Send("orders", fmt.Sprint(i))
	}
	before := walk(t, sourceOf(b, 1<<20), 0)
	require.Len(t, before, 2)
	require.Equal(t, command.OK, b.Report(e, delivered(1, 1), delivered(3, 3), delivered(8, 8)))

	s := sourceOf(b, 1<<20)
	after := walk(t, s, 0)
	require.Len(t, after, 2)
	for i := range after {
		require.Equal(t, before[i].ID, after[i].ID)
		require.Equal(t, before[i].First, after[i].First)
		require.Equal(t, before[i].Last, after[i].Last)
	}
	seqs := func(c emit.Batch) (out []uint64) {
		for _, d := range c.Deliveries {
			out = append(out, d.Seq)
		}
		return out
	}
	require.Equal(t, []uint64{2, 4}, seqs(after[0]), "a gap is not delivered again")
	require.Equal(t, []uint64{5, 6, 7}, seqs(after[1]))

	require.Equal(t, command.OK, b.Report(e, delivered(2, 2), delivered(4, 4)))
	again, err := s.Next(context.Background(), 0)
	require.NoError(t, err)
	require.Equal(t, before[1].ID, again.ID, "a fully resolved batch is skipped")
}

// hookLog calls its hook before it reads an entry.
type hookLog struct {
	testbed.Log
	before func(index uint64)
}

func (l hookLog) GetLog(index uint64, out *raft.Log) error {
	l.before(index)
	return l.Log.GetLog(index, out)
}

// A restarted node resends events that the unapplied end of its log marks as delivered. An outcome applied during the
// read of a batch must not leave half of the batch, because that file would replace the whole one. The fault harness
// found this in its check "files".
func TestAnOutcomeAppliedWhileABatchIsReadLeavesNoHalfOfIt(t *testing.T) {
	b := testbed.New(t)
	b.Put(orders(cutting(4)))
	e := owned(b)

	var third uint64
	for i := range 8 {
		if r := b.Send("orders", fmt.Sprint(i)); i == 2 {
			third = r.Index
		}
	}

	// Resolve the first batch just before its third event is read.
	s := sourceOf(b, 1)
	applied := false
	s.reader = logread.New(hookLog{
		Log: b.Log,
		before: func(index uint64) {
			if index == third && !applied {
				applied = true
				require.Equal(t, command.OK, b.Report(e, delivered(1, 4)))
			}
		},
	}, b.Machine, 1)

	c, err := s.Next(context.Background(), 0)
	require.NoError(t, err)
	require.True(t, applied)
	require.Equal(t, uint64(5), c.First, "the first batch is fully resolved by now")
	require.Len(t, c.Deliveries, 4)
}

// Asking about a whole run must agree with asking about each delivery.
func TestResolvedDeliveriesOfARunAreThoseResolvedOneByOne(t *testing.T) {
	const events, batchSize = 24, 4

	b := testbed.New(t)
	b.Put(orders(cutting(batchSize)))
	e := owned(b)
	for i := range events {
		b.Send("orders", fmt.Sprint(i))
	}

	check := func(index uint64) {
		t.Helper()
		for first := uint64(1); first <= events; first += batchSize {
			var want []uint64
			for seq := first; seq < first+batchSize; seq++ {
				if b.Machine.Resolved(delivery.EmitterRef{ChannelIndex: e.ChannelIndex, EmitterIndex: index}, seq) {
					want = append(want, seq)
				}
			}
			require.Equal(t, want, b.Machine.ResolvedOf(delivery.EmitterRef{ChannelIndex: e.ChannelIndex, EmitterIndex: index}, first, first+batchSize-1), "from %d", first)
		}
	}

	check(e.EmitterIndex)
	for _, o := range []command.Outcome{delivered(1, 2), delivered(10, 11), delivered(3, 9), delivered(20, 24), delivered(12, 13), delivered(14, 19)} {
		require.Equal(t, command.OK, b.Report(e, o))
		check(e.EmitterIndex)
	}
	check(e.EmitterIndex + 1) // there is none: all count as resolved
}

// A retry rereads an older batch while the forward walk keeps its position.
func TestARetryLooksBackWithoutDisturbingTheWalkForward(t *testing.T) {
	b := testbed.New(t)
	b.Put(orders(stdout("out")))
	owned(b)

	const events = 600 // more than are asked for at a time
	for i := range events / 3 {
		b.Send("orders", fmt.Sprint(i, "a"), fmt.Sprint(i, "b"), fmt.Sprint(i, "c"))
	}

	s := sourceOf(b, 1<<20)
	after := uint64(0)
	for after < events {
		c, err := s.Next(context.Background(), after)
		require.NoError(t, err)
		require.Equal(t, after+1, c.First, "in order, none left out")
		after = c.Last

		// Now and then, go back halfway as a retry would.
		if after%7 == 0 {
			back := after / 2
			again, err := s.Next(context.Background(), back-1)
			require.NoError(t, err)
			require.Equal(t, back, again.First)
			require.Len(t, again.Deliveries, 1)
		}
	}
}

func TestRetryOfAResolvedBatchReturnsTheNextOne(t *testing.T) {
	b := testbed.New(t)
	b.Put(orders(stdout("out")))
	e := owned(b)
	b.Send("orders", "a", "b", "c")
	s := sourceOf(b, 1<<20)
	require.Len(t, walk(t, s, 0), 3)
	require.Equal(t, command.OK, b.Report(e, delivered(2, 2)))
	c, err := s.Next(context.Background(), 1)
	require.NoError(t, err)
	require.Equal(t, uint64(3), c.First, "First shows the caller that the batch is gone")
}

func TestTheWalkForwardReadsEachEntryOnceOrTwice(t *testing.T) {
	b := testbed.New(t)
	b.Put(orders(stdout("out")))
	owned(b)
	for i := range 300 {
		b.Send("orders", fmt.Sprint(i))
	}
	log := b.Log.(*testbed.MemLog)
	before := log.Reads()
	require.Len(t, walk(t, sourceOf(b, 1), 0), 300) // nothing is cached
	require.LessOrEqual(t, log.Reads()-before, 3*300)
}

func TestNextWaitsForABatchToBeClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := testbed.New(t)
		b.Put(orders(cutting(2)))
		owned(b)
		s := sourceOf(b, 1<<20)
		got := make(chan emit.Batch)
		go func() {
			c, err := s.Next(context.Background(), 0)
			if err != nil {
				t.Error(err)
			}
			got <- c
		}()
		synctest.Wait()
		b.Send("orders", "a")
		synctest.Wait()
		select {
		case <-got:
			require.Fail(t, "Next returned an open batch")
		default:
		}
		b.Send("orders", "b")
		require.Equal(t, uint64(2), (<-got).Last)

		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_, err := s.Next(ctx, 2)
		require.ErrorIs(t, err, context.DeadlineExceeded)
	})
}

func TestPoisonKeysAndPriorAttemptsComeWithTheBatch(t *testing.T) {
	b := testbed.New(t)
	c := orders(stdout("out"))
	c.Order = spec.OrderKey
	b.Put(c)
	e := owned(b)

	ch, _ := b.Machine.Channel("orders")
	good, bad := testbed.Event("a"), testbed.Event("b")
	good.Subject = "key"
	body, err := event.EncodeRequest(nil, event.RequestHeader{ChannelIndex: ch.Index, SpecVersion: ch.Version}, event.HashKey{1}, []event.Event{good, bad}, []bool{false, true}, nil)

	require.NoError(t, err)
	b.Commit(command.Request{Body: body})

	at := time.Date(2026, 5, 1, 0, 0, 0, 7, time.UTC)
	for i := range 2 {
		require.Equal(t, command.OK, b.Report(e, command.Outcome{
			First:    1,
			Last:     1,
			Kind:     delivery.Failed,
			Attempts: 1,
			At:       at.Add(time.Duration(i) * time.Second).UnixNano(),
			Class:    delivery.ClassAuth,
			Status:   401,
			Reason:   "no",
		}))
	}

	all := walk(t, sourceOf(b, 1<<20), 0)
	require.Len(t, all, 2)
	require.NotZero(t, all[0].Deliveries[0].OrderKey)
	require.False(t, all[0].Deliveries[0].Poison)
	require.Equal(t, emit.Prior{
		Attempts:    2,
		FirstFailed: at,
		LastFailed:  at.Add(time.Second),
		Class:       delivery.ClassAuth,
		Status:      401,
		Reason:      "no",
	}, all[0].Prior)

	require.True(t, all[1].Deliveries[0].Poison)
	require.Zero(t, all[1].Deliveries[0].OrderKey)
	require.Zero(t, all[1].Prior)
}

// If the log has fewer events than the state machine counted, an id made from them would differ (I6).
func TestAShortLogGivesAnErrorAndNoBatch(t *testing.T) {
	b := testbed.New(t)
	b.Put(orders(cutting(3)))
	owned(b)
	b.Send("orders", "a")
	b.Send("orders", "b")
	last := b.Send("orders", "c").Index
	empty := command.AppendEntry(nil, 1, nil)
	require.NoError(t, b.Log.StoreLogs([]*raft.Log{{Index: last, Term: 1, Type: raft.LogCommand, Data: empty}}))
	_, err := sourceOf(b, 1<<20).Next(context.Background(), 0)
	require.ErrorContains(t, err, "ends at sequence number 2")
}

func TestALargeBatchIsDecodedCompletelyAndInOrder(t *testing.T) {
	const events = splitFrom + 100
	b := testbed.New(t)
	b.Put(orders(cutting(events)))
	owned(b)

	sent := make([]string, events)
	for i := range sent {
		sent[i] = fmt.Sprint(i)
	}

	const sentSingly = 100
	b.Send("orders", sent[:events-sentSingly]...) // both halves need this request
	for _, id := range sent[events-sentSingly:] {
		b.Send("orders", id)
	}

	c, err := sourceOf(b, 1<<20).Next(t.Context(), 0)
	require.NoError(t, err)
	require.Len(t, c.Deliveries, events)
	for i, d := range c.Deliveries {
		require.Equal(t, sent[i], d.Event.ID)
		require.EqualValues(t, i+1, d.Seq)
	}
}

func TestADecoderKeepsFewLogEntriesAlive(t *testing.T) {
	b := testbed.New(t)
	b.Put(orders(cutting(1000)))
	for i := range 3 * maxQueuedRequests {
		b.Send("orders", fmt.Sprint(i))
	}

	s, d, most := sourceOf(b, 1), newDecoder(0), 0
	applied, _ := b.Machine.Applied()
	require.NoError(t, s.reader.Numbered(t.Context(), s.ref.ChannelIndex, 1, applied, new(logread.Cursor), func(n logread.Numbered) bool {
		d.add(n)
		most = max(most, len(d.queue))
		return true
	}))

	require.Equal(t, maxQueuedRequests, most)
}

func TestTheNextOwnerKnowsWhichReceivesAreExcused(t *testing.T) {
	b := testbed.New(t)
	b.Put(orders(cutting(1)))
	e := owned(b)
	b.Send("orders", "a")

	lease := command.Outcome{
		First:    1,
		Last:     1,
		Kind:     delivery.Failed,
		Class:    delivery.ClassLease,
		Attempts: 3,
		At:       1,
		Wait:     command.Wait{Excused: 2},
	}
	require.Equal(t, command.OK, b.Report(e, lease))

	// A new source knows only the replicated state, as the next owner does.
	batches := walk(t, sourceOf(b, 1<<20), 0)
	require.EqualValues(t, 2, batches[0].Prior.Excused)
}

func TestALargeBatchWaitsForMemoryAndIsThenReadWhole(t *testing.T) {
	// The smaller batch turns out to be large only partway through its read.
	for _, events := range []int{84, 200} {
		synctest.Test(t, func(t *testing.T) {
			b := testbed.New(t)
			b.Put(orders(cutting(events)))
			owned(b)
			for i := range events {
				b.Send("orders", fmt.Sprint(i))
			}
			want := ids(walk(t, sourceOf(b, 1<<20), 0))

			s := sourceOf(b, 1<<20)
			s.reads = budget.NewReads(1 << 20)
			other := s.reads.Begin()
			require.True(t, other.Grow(1<<20, 1<<20))

			read := make(chan emit.Batch, 1)
			go func() {
				batch, _ := s.Next(t.Context(), 0)
				read <- batch
			}()
			synctest.Wait()
			require.Empty(t, read)

			other.Release()
			require.Equal(t, want, ids([]emit.Batch{<-read}))
			require.True(t, other.Grow(1<<20, 1<<20), "the read has released its memory")
		})
	}
}

func TestAPendingEventWithoutItsPayloadIsAnErrorThatNamesIt(t *testing.T) {
	b := testbed.New(t)
	b.Put(orders(cutting(2)))
	e := owned(b)
	b.Send("orders", "a")
	at := event.Position{Index: b.Send("orders", "b").Index}
	b.EraseInLog(at.Index)
	s := sourceOf(b, 1<<20)

	_, err := s.Next(t.Context(), 0)
	erased, ok := errors.AsType[*logread.ErasedError](err)
	require.True(t, ok, "got %v", err)
	require.Equal(t, &logread.ErasedError{Seq: 2, Position: at}, erased)

	// The error ends once the event is resolved.
	require.Equal(t, command.OK, b.Report(e, delivered(2, 2)))
	require.Equal(t, []string{fmt.Sprintf("1-2: 1=a@%d.0", at.Index-1)}, ids(walk(t, s, 0)))
}

// While a batch is being read, one of its events may be resolved and then lose its payload in the log. The source must then
// read the batch again without that event, instead of failing on the missing payload.
func TestABatchIsReadAgainIfAnEventIsResolvedAndErasedMeanwhile(t *testing.T) {
	// Events 1 and 2 make up one batch.
	b := testbed.New(t)
	b.Put(orders(cutting(2)))
	e := owned(b)
	first := b.Send("orders", "a").Index
	second := b.Send("orders", "b").Index

	// Event 2 is delivered and erased after the read has begun, just before the first entry is fetched from the log.
	const cacheBytes = 1 // too small to hold an entry
	s := sourceOf(b, cacheBytes)
	resolveAndErase := sync.OnceFunc(func() {
		require.Equal(t, command.OK, b.Report(e, delivered(2, 2)))
		b.EraseInLog(second)
	})
	s.reader = logread.New(hookLog{Log: b.Log, before: func(uint64) { resolveAndErase() }}, b.Machine, cacheBytes)

	// The batch keeps its range 1-2, but holds only event 1, which has the id "a" and is the first of its log entry.
	want := fmt.Sprintf("1-2: 1=a@%d.0", first)
	require.Equal(t, []string{want}, ids(walk(t, s, 0)))
}
