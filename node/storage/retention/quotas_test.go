package retention

import (
	"crypto/rand"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/testkit/heap"
	"penstock/internal/testkit/systems"
	"penstock/node/internal/testbed"
	"penstock/node/storage/logread"
	"penstock/wal"
)

// smallLog is a keeper on a real log with a limit of 8 MiB.
type smallLog struct {
	*testbed.Bed
	*LogKeeper
	log boundLog
}

func newSmallLog(t *testing.T) *smallLog {
	b, log := testbed.NewOnWAL(t)
	l := &smallLog{Bed: b, log: boundLog{log, 8 << 20}}
	l.LogKeeper = &LogKeeper{
		Machine:      b.Machine,
		Reader:       logread.New(log, b.Machine, 1<<20),
		Cluster:      &raftLike{bedCluster: bedCluster{Bed: b}, log: log, trailing: trailing},
		Log:          l.log,
		SegmentBytes: wal.MinSegmentBytes,
		Trailing:     trailing,
		Logger:       slog.New(slog.DiscardHandler),
	}
	return l
}

const eventsPerOffer = 64

// offer sends eventsPerOffer events that do not compress, about 32 KiB in all, unless ingest would reject them.
func (l *smallLog) offer(name string) error {
	ch, _ := l.Bed.Machine.Channel(name)
	if s := l.log.Stats(); s.RetainedBytes >= s.MaxBytes {
		return fmt.Errorf("the log is full")
	} else if err := CheckQuota(l.Bed.Machine, s, ch, Demand{Bytes: 32 << 10}); err != nil {
		return err
	}
	events := make([]event.Event, eventsPerOffer)
	for i := range events {
		events[i] = testbed.Event("")
		events[i].Data, events[i].DataKind = make([]byte, 400), event.DataBinary
		_, _ = rand.Read(events[i].Data)
	}
	l.Commit(l.RequestOf(name, events...))
	return nil
}

func (l *smallLog) fill(name string) (err error) {
	for err == nil {
		err = l.offer(name)
	}
	return err
}

func TestBacklogsLeaveSpaceInTheLogForAnotherChannel(t *testing.T) {
	l := newSmallLog(t)
	for _, name := range []string{"evil", "evil2", "evil3", "honest"} {
		l.Put(channel(name, time.Hour, 1))
	}
	require.Regexp(t, "channel evil has reached its quota of the log.*discard.*wal.max_bytes", l.fill("evil"))
	require.InEpsilon(t, l.log.most/4*3, l.log.SizeFrom(1), 0.1, "a lone channel")
	require.ErrorContains(t, l.fill("evil2"), "quota")
	require.ErrorContains(t, l.fill("evil3"), "quota")
	require.NoError(t, l.offer("honest"))
}

func TestDeliveredEventsBehindABacklogAreFreed(t *testing.T) {
	systems.Only(t)
	l := newSmallLog(t)
	evil := l.Put(channel("evil", time.Hour, 1))
	l.Put(channel("honest", time.Hour, 1))
	e := l.Own(l.Emitter("honest", "out"), "n1")

	_ = l.fill("evil")
	before := shown(t, l.Bed, evil.Index)

	for n := uint64(0); n < 60; n++ { // more than the quarter that is free
		require.NoError(t, l.offer("honest"), "request %d", n)
		l.Report(e, command.Outcome{First: eventsPerOffer*n + 1, Last: eventsPerOffer*n + eventsPerOffer, Kind: delivery.Delivered})

		// Clearing the times lets each round act without waiting after the previous one.
		for range 16 {
			l.snapshotAt, l.steppedAt = time.Time{}, time.Time{}
			require.NoError(t, l.Round(t.Context()))
			require.Eventually(t, func() bool { return l.log.Stats().RetainedBytes < l.log.SizeFrom(1)+2*wal.MinSegmentBytes }, time.Minute, time.Millisecond,
				"the log deletes segments in the background")
		}
	}

	require.Equal(t, before, shown(t, l.Bed, evil.Index))
}

func TestLargeFailingEventsAmongSmallOnesLeaveSpaceInTheLog(t *testing.T) {
	l := newSmallLog(t)
	evil := l.Put(channel("evil", time.Hour, 1))
	l.Put(channel("honest", time.Hour, 1))
	e := l.Own(l.Emitter("evil", "out"), "n1")

	const perRequest, largeBytes = 20, 120 << 10
	events := slices.Repeat([]event.Event{testbed.Event("")}, perRequest)
	events[0].Data, events[0].DataKind = make([]byte, largeBytes), event.DataBinary
	_, _ = rand.Read(events[0].Data)

	// Fill the quota with requests of which only the first event, the large one, stays undelivered.
	for n := uint64(0); CheckQuota(l.Bed.Machine, l.log.Stats(), evil, Demand{Bytes: largeBytes}) == nil; n += perRequest {
		l.Commit(l.RequestOf("evil", events...))
		l.Report(e, command.Outcome{First: n + 2, Last: n + perRequest, Kind: delivery.Delivered})
	}

	for n := range 12 { // a twentieth of the log, which nothing frees meanwhile
		require.NoError(t, l.offer("honest"), "request %d", n)
	}
}

func TestTheLastSpaceInTheLogIsForChannelsThatWriteLittle(t *testing.T) {
	b := testbed.New(t)
	evil, honest := channel("evil", time.Hour, 1), channel("honest", time.Hour, 1)
	evil.Emitters = nil // nothing is pending, so only retention.keep holds the log
	flooder, quiet := b.Put(evil), b.Put(honest)
	b.Send("evil", make([]string, 1000)...)
	s := wal.Stats{MaxBytes: 100_000, RetainedBytes: 90_000, FreeBytes: -1}
	require.NoError(t, CheckQuota(b.Machine, s, flooder, Demand{Bytes: 100}))
	s.RetainedBytes = 95_000
	require.ErrorContains(t, CheckQuota(b.Machine, s, flooder, Demand{Bytes: 100}), "writes faster")
	require.NoError(t, CheckQuota(b.Machine, s, quiet, Demand{Bytes: 100}))
}

func TestAChannelAtItsQuotaOfTheCarriedRangesIsRejected(t *testing.T) {
	systems.Only(t)
	const n = 1 << 16
	b := testbed.New(t)
	evil, honest := b.Put(channel("evil", 1, 1)), b.Put(channel("honest", 1, 1))
	request, spacious := b.Request("evil", make([]string, n)...), wal.Stats{MaxBytes: 1 << 40, FreeBytes: -1}

	// Carry each event as a range of its own, until the channel has 15/16 of all ranges.
	for first := uint64(1); first <= fsm.MaxCarriedSpans/16*15; first += n {
		require.NoError(t, CheckQuota(b.Machine, spacious, evil, Demand{}))
		index, _ := b.Commit(request)
		carry := command.Carry{ChannelIndex: evil.Index, First: first, Body: request.Body}
		for i := range uint32(n) {
			carry.Spans = append(carry.Spans, command.Span{Position: event.Position{Index: index, Ordinal: i}, Count: 1})
		}
		b.Commit(carry)
	}

	require.ErrorContains(t, CheckQuota(b.Machine, spacious, evil, Demand{}), "channel evil has reached its quota of the carried ranges")
	require.NoError(t, CheckQuota(b.Machine, spacious, honest, Demand{}))
}

// The worst case is one outcome for each letter, with the longest reason. limits.md states the results.
func TestARowOfTheStateTakesLessThanItsStatedMemory(t *testing.T) {
	const n = 10_000
	for kind, most := range map[delivery.Kind]int64{delivery.Dead: 900, delivery.Failed: 700} {
		b := testbed.New(t)
		b.Put(channel("c", 1, 1))
		e := b.Own(b.Emitter("c", "out"), "n1")
		index := b.Send("c", make([]string, n)...).Index

		outcomes := command.Outcomes{EmitterRef: e.EmitterRef, Epoch: e.Epoch, Node: e.Owner}
		for i := range uint64(n) {
			o := command.Outcome{First: i + 1, Last: i + 1, Kind: kind, Attempts: 1, At: 1, Reason: strings.Repeat("x", delivery.MaxReason)}
			if kind == delivery.Dead {
				o.Positions = []event.Position{{Index: index, Ordinal: uint32(i)}}
			}
			outcomes.Outcomes = append(outcomes.Outcomes, o)
		}
		entry := command.AppendEntry(nil, b.Now().UnixNano(), [][]byte{command.Encode(outcomes)})

		each := heap.Kept(func() any {
			_, err := b.Machine.Apply(index+1, 1, entry)
			require.NoError(t, err)
			b.Machine.StateHash()
			return []any{b, entry}
		}) / n

		own, _ := b.Machine.FailureCountsOf(e.ChannelIndex)
		require.EqualValues(t, n, own.Letters+own.Retries)
		t.Logf("%v: %d bytes", kind, each)
		require.Less(t, each, most)
	}
}

func TestClosedLettersCountWhileTheirRangeKeepsThem(t *testing.T) {
	b := testbed.New(t)
	ch := b.Put(channel("c", 1, 1))
	b.Fail("c", 1601)
	e := b.Emitter("c", "out")
	b.Report(e, command.Outcome{First: 2, Last: 1601, Kind: delivery.Replayed})
	own, _ := b.Machine.FailureCountsOf(ch.Index)
	require.EqualValues(t, 101, own.Letters)
	b.Report(e, command.Outcome{First: 1, Last: 1, Kind: delivery.Replayed})
	own, _ = b.Machine.FailureCountsOf(ch.Index)
	require.Zero(t, own.Letters)
}
