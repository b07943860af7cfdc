package ingest

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
	"penstock/wal"
)

func offsetAt(source, partition string, position, record uint64, closed bool) *event.Offset {
	return &event.Offset{Source: source, Partition: partition, SourceOffset: event.SourceOffset{Position: position, Record: record, Closed: closed}}
}

func TestARequestIsSkippedOnlyIfItHasNoEventsAndMovesNoPartOfAnOffset(t *testing.T) {
	for name, c := range map[string]struct {
		offset   *event.Offset
		events   []event.Event
		proposed bool
	}{
		"no offset":           {nil, nil, false},
		"the same":            {offsetAt("s", "p", 5, 5, false), nil, false},
		"an older one":        {offsetAt("s", "p", 4, 4, false), nil, false},
		"the same and events": {offsetAt("s", "p", 5, 5, false), oneEvent, true},
		"a later position":    {offsetAt("s", "p", 6, 5, false), nil, true},
		"a later record":      {offsetAt("s", "p", 5, 6, false), nil, true},
		"closed":              {offsetAt("s", "p", 5, 5, true), nil, true},
		"a new partition":     {offsetAt("s", "q", 0, 0, false), nil, true},
		"a new source":        {offsetAt("t", "p", 5, 5, false), nil, true},
	} {
		s, bed, ch := newService(t)
		first, err := s.accept(t.Context(), ch, Progress{Offset: offsetAt("s", "p", 5, 5, false)}, nil)
		require.NoError(t, err)

		got, err := s.accept(t.Context(), ch, Progress{Offset: c.offset}, c.events)
		require.NoError(t, err, name)
		require.Equal(t, bed.Applied(), got.Index, name)
		require.Equal(t, c.proposed, got.Index > first.Index, name)
		if c.proposed {
			stored, _ := bed.Machine.Offset(ch.Name, c.offset.Source, c.offset.Partition)
			require.Equal(t, c.offset.SourceOffset, stored, name)
		}
	}
}

// lagging is a node that learns of a change only when it catches up.
type lagging struct {
	*testbed.Bed
	change func()
}

func (l lagging) ReadIndex(ctx context.Context) (uint64, error) {
	l.change()
	return l.Bed.ReadIndex(ctx)
}

func (l lagging) TryReadIndex(ctx context.Context) (uint64, error) { return l.ReadIndex(ctx) }

func TestALaggingNodeDoesNotConfirmAnOffsetThatIsGone(t *testing.T) {
	remove := command.ChannelDelete{Name: orders.Name, Discard: true}
	for name, c := range map[string]struct {
		change func(*testbed.Bed)
		want   Reason
	}{
		"deleted":   {func(b *testbed.Bed) { b.Commit(remove) }, NoChannel},
		"recreated": {func(b *testbed.Bed) { b.Commit(remove); b.Put(orders) }, NoChannel},
		"cut off":   {func(b *testbed.Bed) { b.ReadIndexError = errors.New("no leader") }, NotCaughtUp},
	} {
		s, bed, ch := newService(t)
		offset := offsetAt("s", "p", 5, 5, false)
		_, err := s.accept(t.Context(), ch, Progress{Offset: offset}, nil)
		require.NoError(t, err)

		s.deps.Cluster = lagging{bed, func() { c.change(bed) }}
		_, err = s.accept(t.Context(), ch, Progress{Offset: offset}, nil)
		require.Equal(t, c.want, ReasonOf(err), "%s: %v", name, err)
	}
}

func TestTheRefusalOfANewOffsetGivesTheLimit(t *testing.T) {
	s, _, _ := newService(t)

	err := s.rejection(orders.Name, command.TooMany)

	require.Equal(t, TooManyOffsets, ReasonOf(err))
	require.ErrorContains(t, err, "65,536 offsets")
}

func TestAProducerGetsNoReceiptForARequestThatTheStateMachineRejects(t *testing.T) {
	s, bed, _ := newService(t)
	c := orders
	c.Sources, c.Dedup = []spec.Source{{Name: "in", Plugin: spec.Plugin{Name: "p"}}}, spec.Dedup{MaxKeys: 1, OnFull: spec.OnFullReject}
	ch := bed.Put(c)

	_, err := s.accept(t.Context(), ch, Progress{Offset: offsetAt("in", "p", 1, 1, false)}, oneEvent)
	require.Equal(t, OffsetOwned, ReasonOf(err), err)

	bed.Send(c.Name, "first")
	_, err = s.accept(t.Context(), ch, Progress{}, oneEvent)
	require.Equal(t, DedupFull, ReasonOf(err), err)

	bed.Commit(command.ChannelDelete{Name: c.Name, Discard: true})
	_, err = s.accept(t.Context(), ch, Progress{}, oneEvent)
	require.Equal(t, NoChannel, ReasonOf(err), err)
	require.Zero(t, s.inFlight.all)
}

func TestARequestThatIsCheckedAgainKeepsItsOffsetAndGetsTheNewIDs(t *testing.T) {
	s, bed, _ := newService(t)
	c := orders
	c.IDFrom = []string{"/a"}
	old := bed.Put(c)
	c.IDFrom = []string{"/b"}
	now := bed.Put(c)

	events := []event.Event{{
		ID:              "made",
		ServerID:        true,
		Source:          "/s",
		Type:            "t",
		DataContentType: "application/json",
		DataKind:        event.DataJSON,
		Data:            []byte(`{"a":1,"b":2}`),
	}}
	offset := offsetAt("s", "p", 5, 5, false)

	first, err := enter(t, s).Accept(t.Context(), old, Progress{Offset: offset}, parsed(events))
	require.NoError(t, err)
	require.False(t, first.Events[0].ServerID)
	stored, _ := bed.Machine.Offset(c.Name, "s", "p")
	require.Equal(t, offset.SourceOffset, stored)

	again, err := s.accept(t.Context(), now, Progress{}, events)
	require.NoError(t, err)
	require.EqualValues(t, 1, again.Duplicates)
}

func TestAProposalWithoutAResultIsNotRetriedAndGivesItsCapacityBack(t *testing.T) {
	s, bed, ch := newService(t)
	before := bed.Applied()
	bed.AfterPropose = func([]byte) error { return errors.New("lost") }
	_, err := s.accept(t.Context(), ch, Progress{}, oneEvent)
	require.Equal(t, NoResult, ReasonOf(err))
	require.Equal(t, before+1, bed.Applied())
	require.Zero(t, s.inFlight.all)
}

type logWith wal.Stats

func (l logWith) Stats() wal.Stats { return wal.Stats(l) }

func TestAFullDiskOrLogStopsProducersAndSources(t *testing.T) {
	for stats, full := range map[*logWith]bool{
		{MaxBytes: 1 << 20, LowWater: true}:            true,
		{MaxBytes: 1 << 20, RetainedBytes: 1 << 20}:    true,
		{MaxBytes: 1 << 20, RetainedBytes: 1<<20 - 1}:  false,
		{RetainedBytes: 1 << 20, FreeBytes: 100 << 30}: false,
	} {
		s, _, ch := newService(t)
		s.deps.Log = stats

		_, err := s.accept(t.Context(), ch, Progress{}, oneEvent)
		require.Equal(t, full, ReasonOf(err) == StorageFull, "%+v", stats)
		_, err = s.EncodeRecords(t.Context(), nil, ch, oneEvent, new(Conflicts))
		require.Equal(t, full, ReasonOf(err) == StorageFull, "%+v", stats)
	}
}

func TestTheBacklogOfAnyEmitterStopsProducersOnlyAboveItsLimit(t *testing.T) {
	s, bed, _ := newService(t)
	c := orders
	c.Emitters = []spec.Emitter{{Name: "slow", Kind: spec.KindStdout, Stdout: &spec.Stdout{}}}
	bed.Put(c)
	bed.Commit(bed.RequestOf(c.Name, event.Event{ID: "a", Source: "/s", Type: "t", Data: make([]byte, 9000), DataKind: event.DataBinary}))
	c.Emitters = append([]spec.Emitter{{Name: "idle", Kind: spec.KindStdout, Stdout: &spec.Stdout{}}}, c.Emitters...)
	ch := bed.Put(c)
	backlog := spec.Size(bed.Emitter(c.Name, "slow").UnresolvedBytes)

	for limit, full := range map[spec.Size]bool{backlog: false, backlog - 1: true} {
		ch.Spec.Retention = spec.Retention{MaxUnresolved: limit}
		_, err := s.EncodeRecords(t.Context(), nil, ch, oneEvent, new(Conflicts))
		require.Equal(t, full, ReasonOf(err) == BacklogFull, "limit %v: %v", limit, err)
	}
}

func TestASourcesInvalidRecordCommitsAsPoisonWhereAProducersIsRejected(t *testing.T) {
	s, bed, _ := newService(t)
	c := orders
	c.Types = []string{"t"}
	ch := bed.Put(c)
	records := []event.Event{oneEvent[0], {ID: "b", Source: "/s", Type: "other"}}

	_, err := s.accept(t.Context(), ch, Progress{}, records)
	require.Equal(t, Invalid, ReasonOf(err))

	cmd, err := s.EncodeRecords(t.Context(), command.Encode(command.Request{Body: nil}), ch, records, new(Conflicts))
	require.NoError(t, err)
	result, err := command.CommitEncoded[command.RequestResult](t.Context(), bed, cmd)
	require.NoError(t, err)
	require.EqualValues(t, 2, result.Accepted)
	require.EqualValues(t, 1, result.Poisoned)
}

func TestARequestThatCannotBeCheckedOrEncodedSaysWhyAndCommitsNothing(t *testing.T) {
	s, bed, ch := newService(t)
	before, broken := bed.Applied(), ch
	broken.Spec.Schema = spec.RawJSON(`{"type":7}`)

	_, err := s.accept(t.Context(), broken, Progress{}, oneEvent)
	require.Equal(t, BadSchema, ReasonOf(err), err)
	_, err = s.EncodeRecords(t.Context(), nil, broken, oneEvent, new(Conflicts))
	require.Equal(t, BadSchema, ReasonOf(err), err)

	ended, cancel := context.WithCancel(t.Context())
	cancel()
	_, err = s.accept(ended, ch, Progress{}, oneEvent)
	require.Equal(t, OutOfTime, ReasonOf(err), err)

	_, err = s.accept(t.Context(), ch, Progress{Offset: offsetAt("s", string(make([]byte, event.MaxOffsetNameBytes+1)), 1, 1, false)}, oneEvent)
	require.Equal(t, Unencodable, ReasonOf(err), err)

	require.Equal(t, before, bed.Applied())
}
