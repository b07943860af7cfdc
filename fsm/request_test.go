package fsm

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/spec"
)

// The first event with an id wins, even within one request. A repeat is a duplicate, and also a conflict if its content
// differs. Each event is written as "id=content".
func TestSameKeyTwiceInOneRequestFirstWins(t *testing.T) {
	r := newHarness(t)
	r.putChannel(channelOf("c", singlesEmitter("f")))

	res := r.send("c", "K1=a", "K2=a", "K1=a", "K3=a", "K2=b")
	require.Equal(t, command.OK, res.Status)
	require.EqualValues(t, 3, res.Accepted)
	require.Equal(t, []command.Dup{
		{Ordinal: 2, Of: event.Position{Index: res.Index, Ordinal: 0}},
		{Ordinal: 4, Of: event.Position{Index: res.Index, Ordinal: 1}, Conflict: true},
	}, res.Dups)

	rej, ok := r.m.Rejects(res.Index)
	require.True(t, ok)
	require.False(t, rej.Request(0))
	for ordinal, want := range []bool{false, false, true, false, true} {
		require.Equal(t, want, rej.Event(uint32(ordinal)), "ordinal %d", ordinal)
	}

	again := r.send("c", "K1=a", "K2=a", "K1=a", "K3=a", "K2=b")
	require.Equal(t, command.OK, again.Status)
	require.Zero(t, again.Accepted)
	require.EqualValues(t, 5, again.Duplicates)
	require.Equal(t, event.Position{Index: res.Index, Ordinal: 3}, again.Dups[3].Of)
	require.True(t, again.Dups[4].Conflict)

	c, _ := r.m.Channel("c")
	require.EqualValues(t, 3, c.Accepted)
	require.EqualValues(t, 7, c.Duplicates)
	require.EqualValues(t, 1, r.send("c", "K4").Accepted)
	require.True(t, r.ledger("c")[0].Balanced())
}

// Events without a producer's id ("") get one from the server, and are not deduplicated.
func TestServerIDsAreNeverDuplicates(t *testing.T) {
	r := newHarness(t)
	r.putChannel(channelOf("c"))
	require.EqualValues(t, 2, r.send("c", "", "").Accepted)
	require.EqualValues(t, 2, r.send("c", "", "").Accepted)
}

// Ordinals number the events of all requests in one log entry. A rejected request commits nothing but still uses up its
// ordinals, so an event's position does not depend on the results of earlier requests.
func TestStaleSpecIsRejectedWholeAndItsOrdinalsStay(t *testing.T) {
	r := newHarness(t)
	res := r.putChannel(channelOf("c"))

	out := r.apply(
		requestOf(t, res.Index, res.Version+1, &event.Offset{Source: "s", Partition: "p"}, "a", "b"),
		requestOf(t, res.Index, res.Version, nil, "a"),
		requestOf(t, res.Index+99, res.Version, nil, "z"),
		command.Request{Body: []byte{1, 2, 3}},
		requestOf(t, res.Index, res.Version, nil, "d"),
	)

	want := []struct {
		status       command.Status
		first, count uint32
	}{
		{status: command.StaleSpec, first: 0, count: 2},
		{status: command.OK, first: 2, count: 1},
		{status: command.NoSuchChannel, first: 3, count: 1},
		{status: command.Malformed, first: 4, count: 0},
		{status: command.OK, first: 4, count: 1},
	}

	rej, ok := r.m.Rejects(r.index)
	require.True(t, ok)
	for i, w := range want {
		got, err := command.DecodeRequestResult(out[i])
		require.NoError(t, err)
		require.Equal(t, w.status, got.Status)
		require.Equal(t, w.first, got.FirstOrdinal)
		require.Equal(t, w.count, got.Count)
		require.Equal(t, w.status != command.OK, rej.Request(i))
	}

	for ordinal, rejected := range []bool{true, true, false, true, false} {
		require.Equal(t, rejected, rej.Event(uint32(ordinal)))
	}

	_, ok = r.m.Offset("c", "s", "p")
	require.False(t, ok, "a rejected batch commits no source offset")
}

func TestSourceOffsetNeverGoesDown(t *testing.T) { // I7
	r := newHarness(t)
	r.putChannel(channelOf("c"))
	_, ok := r.m.Offset("c", "s", "p")
	require.False(t, ok)

	// Each field keeps its own maximum.
	at := func(offset event.SourceOffset) *event.Offset {
		return &event.Offset{Source: "s", Partition: "p", SourceOffset: offset}
	}
	r.sendWith("c", at(event.SourceOffset{Position: 10, Record: 3}), "a")
	r.sendWith("c", at(event.SourceOffset{Position: 5, Record: 4, Closed: true}), "b")
	res := r.sendWith("c", at(event.SourceOffset{Position: 11}), "a") // The offset of a duplicate counts too.
	require.Zero(t, res.Accepted)

	got, ok := r.m.Offset("c", "s", "p")
	require.True(t, ok)
	require.Equal(t, event.SourceOffset{Position: 11, Record: 4, Closed: true}, got)
	require.Len(t, r.m.Offsets("c"), 1)
}

func TestDedupForgetsOnlyAfterTheWindow(t *testing.T) {
	r := newHarness(t)
	c := channelOf("c")
	c.Dedup.Window = spec.Duration(160 * second)
	r.putChannel(c)
	r.send("c", "a")

	r.stamp += 160 * second
	require.EqualValues(t, 1, r.send("c", "a").Duplicates, "still within the window")

	// Ids expire by generations of a sixteenth of the window, so they may stay ten seconds longer.
	r.stamp += 11 * second
	require.EqualValues(t, 1, r.send("c", "a").Accepted)
	info, _ := r.m.Channel("c")
	require.EqualValues(t, 1, info.DedupKeys)
}

// Ids expire together in generations, each covering a sixteenth of the deduplication window. A generation must stay
// until its newest id is a full window old.
func TestTheLastKeyOfAGenerationIsKeptForTheWholeWindow(t *testing.T) {
	r := newHarness(t)
	c := channelOf("c")
	c.Dedup.Window = spec.Duration(160 * second)
	r.putChannel(c)

	r.send("c", "a")
	r.stamp += 9 * second // still the same generation
	r.send("c", "b")

	r.stamp += 160 * second
	require.EqualValues(t, 1, r.send("c", "b").Duplicates)
}

// At dedup.max_keys, a channel either rejects new ids or forgets its oldest ones, depending on dedup.on_full.
func TestDedupFullRejectsOrShortens(t *testing.T) {
	ids := []string{"1", "2", "3", "4", "5", "6", "7", "8", "9", "10"}
	for _, onFull := range []string{"reject", "shorten"} {
		r := newHarness(t)
		c := channelOf("c")
		c.Dedup.MaxKeys = 10
		c.Dedup.OnFull = onFull
		r.putChannel(c)

		for _, id := range ids {
			require.EqualValues(t, 1, r.send("c", id).Accepted)
		}
		require.EqualValues(t, 10, r.send("c", ids...).Duplicates, "a batch without new keys always fits")

		res := r.send("c", "11", "12")
		info, _ := r.m.Channel("c")
		if onFull == "reject" {
			require.Equal(t, command.DedupFull, res.Status)
			require.EqualValues(t, 10, info.DedupKeys)
			continue
		}

		require.EqualValues(t, 2, res.Accepted)
		require.LessOrEqual(t, info.DedupKeys, uint64(10))
		require.Less(t, info.DedupWindow, int64(c.Dedup.Window))
		require.EqualValues(t, 1, r.send("c", "10").Duplicates, "the newest stay")
	}
}

// The keys are stored apart from the log's records, so the results stay the same after a restart or an
// installed snapshot.
func TestDuplicatesAreKnownAfterRestartAndSnapshotInstall(t *testing.T) {
	r := newHarness(t)
	r.putChannel(channelOf("c", singlesEmitter("f")))

	ids := make([]string, 1000)
	first := map[string]event.Position{}
	for i := range ids {
		ids[i] = strconv.Itoa(i)
		first[ids[i]] = event.Position{Index: r.send("c", ids[i]).Index}
	}

	// check sends all ids again to m, and then puts the harness back as it was.
	check := func(m *Machine) {
		t.Helper()
		saved := *r
		r.m = m
		res := r.send("c", ids...)
		require.Zero(t, res.Accepted)
		for i, d := range res.Dups {
			require.Equal(t, first[ids[i]], d.Of)
			require.False(t, d.Conflict)
		}
		c, _ := m.Channel("c")
		require.EqualValues(t, 1000, c.Accepted)
		*r = saved
	}

	check(r.reopen())
	installed := installSnapshot(t, r.m)
	check(installed)
	check(r.m)
}

// The dedup key is (source, id) within the channel, for any sender, node, session or request. Each source has separate
// ids.
func TestDedupSpansProducersAndLeaders(t *testing.T) {
	r := newHarness(t)
	r.putChannel(channelOf("c"))
	require.EqualValues(t, 1, r.send("c", "k1").Accepted)

	c, _ := r.m.Channel("c")
	again := requestOf(t, c.Index, c.Version, &event.Offset{Source: "another producer", Partition: "p"}, "k1")
	res, err := command.DecodeRequestResult(r.apply(again)[0])
	require.NoError(t, err)
	require.EqualValues(t, 1, res.Duplicates)

	r.term++ // another leader
	require.EqualValues(t, 1, r.send("c", "k1").Duplicates)

	events := []event.Event{{ID: "k1", Source: "/other", Type: "t", DataKind: event.DataJSON, Data: []byte("1")}}
	body, err := event.EncodeRequest(nil, event.RequestHeader{ChannelIndex: c.Index, SpecVersion: c.Version}, event.HashKey{1}, events, make([]bool, 1), nil)
	require.NoError(t, err)
	res, err = command.DecodeRequestResult(r.apply(command.Request{Body: body})[0])
	require.NoError(t, err)
	require.EqualValues(t, 1, res.Accepted, "source and id together name an event")
}
