package fsm

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// withFivePendingEvents returns a channel "c" with five pending events, and its only emitter, which n1 owns.
func withFivePendingEvents(t *testing.T, e spec.Emitter) (*harness, EmitterInfo) {
	r := newHarness(t)
	require.Equal(t, command.OK, r.putChannel(channelOf("c", e)).Status)
	r.send("c", "1", "2", "3", "4", "5")
	return r, r.assignOwner(r.emitter("c", 0))
}

// Purging a queue discards its pending events, including those that workers have leased. It begins a new epoch, so a
// late report about such a lease is rejected.
func TestAPurgeDiscardsLeasesAndFencesTheirOwner(t *testing.T) {
	r, e := withFivePendingEvents(t, spec.NewQueue("e", "Q"))
	lease := command.Outcome{First: 1, Last: 1, Kind: delivery.Failed, Class: delivery.ClassLease, Attempts: 1, At: 1, Wait: command.Wait{RetryAfter: 9}}
	for _, o := range []command.Outcome{lease, {First: 2, Last: 2, Kind: delivery.Moved}, {First: 3, Last: 3, Kind: delivery.Filtered}} {
		require.Equal(t, command.OK, r.report(e, o))
		require.Equal(t, dumpOf(t, r.m), dumpOf(t, r.reopen()), "the state survives a restart")
	}

	// There is no event 6. A purge up to 4 takes the leased event 1 and the untouched event 4.
	require.Equal(t, command.Malformed, r.applyStatus(command.Purge{EmitterRef: e.EmitterRef, Last: 6}))
	require.Equal(t, command.OK, r.applyStatus(command.Purge{EmitterRef: e.EmitterRef, Last: 4}))
	require.Equal(t, command.StaleEpoch, r.report(e, lease))

	again := r.reopen()
	require.Equal(t, dumpOf(t, r.m), dumpOf(t, again))
	_, leased := again.Retry(e.EmitterRef, 1)
	require.False(t, leased)
	b, _ := again.LedgerOf("c")
	row := b.Rows[0]
	require.EqualValues(t, 1, row.Delivered)
	require.EqualValues(t, 1, row.Moved)
	require.EqualValues(t, 1, row.Filtered)
	require.EqualValues(t, 2, row.Discarded)
	require.EqualValues(t, 1, row.Pending)
}

// Events 1 to 5 have yet to be checked against the old filter, and event 6 against the new one. After a purge up to 5,
// only event 6 is left to check.
func TestAPurgeAlsoTakesTheEventsThatWaitForTheFilter(t *testing.T) {
	q := spec.NewQueue("e", "Q")
	q.Filter = "old"
	r, e := withFivePendingEvents(t, q)
	q.Filter = "new"
	r.putChannel(channelOf("c", q))
	r.send("c", "6")
	r.reopen() // After this checkpoint, the next one saves only what changes below.

	r.applyStatus(command.Purge{EmitterRef: e.EmitterRef, Last: 5})
	next := r.reopen().Undecided("n1")[0]
	require.Equal(t, uint64(6), next.First)
	require.Equal(t, uint64(6), next.Last)
	require.Equal(t, "new", next.Selection.Filter)
}

func TestTheNameOfAQueueIsUniqueInTheCluster(t *testing.T) {
	r, _ := withFivePendingEvents(t, spec.NewQueue("e", "Q"))
	other := channelOf("d", spec.NewQueue("e", "Q"))
	require.Contains(t, r.putChannel(other).Message, "already has a queue")
	require.Contains(t, r.putChannel(channelOf("c", singlesEmitter("e"))).Message, "kind cannot change")

	// Within one change, the name may pass to another emitter.
	r.putChannel(channelOf("c", spec.NewQueue("f", "Q"), spec.NewQueue("e", "R")))
	for _, m := range []*Machine{r.m, r.reopen()} {
		q, _ := m.Queue("Q")
		require.Equal(t, "f", q.Emitter)
	}

	r.apply(command.ChannelDelete{Name: "c", Discard: true})
	require.Empty(t, r.m.QueueNames())
	create := command.ChannelPut{Spec: other.Canonical(), IfVersion: command.IfAbsent}
	require.Equal(t, command.OK, r.putWith(create).Status)
	require.Equal(t, command.VersionMismatch, r.putWith(create).Status)
}

// A queue's message id encodes a log position. A cluster restored from a backup (Fork) reuses later positions, so the
// old cluster's ids for those must no longer resolve.
func TestARestoredClusterGivesNewMessageIDsOnlyToNewEvents(t *testing.T) {
	r := newHarness(t)
	r.apply(command.Tick{})
	old := event.Position{Index: 1, Ordinal: 7}
	next := event.Position{Index: 99}
	oldID := r.m.MessageID(old)
	nextID := r.m.MessageID(next)

	r.m.Fork([16]byte{0xAB})
	at, ok := r.m.PositionOfMessage(oldID)
	require.True(t, ok)
	require.Equal(t, old, at)

	_, ok = r.m.PositionOfMessage(nextID)
	require.False(t, ok)
	require.Equal(t, "00000000-0063-8000-80ab-000000000000", r.m.MessageID(next))
}

// A redrive sends a queue's failed events to another queue. A spec is rejected if redrives would form a cycle, even
// across channels.
func TestARedriveMayNotLeadBackToItsQueue(t *testing.T) {
	// "AB" is the queue A with a redrive to B.
	channel := func(name, queues string) spec.Channel {
		var all []spec.Emitter
		for _, q := range strings.Fields(queues) {
			e := spec.NewQueue(strings.ToLower(q[:1]), q[:1])
			e.Queue.Redrive = q[1:]
			e.Retry.MaxAttempts = 1
			all = append(all, e)
		}
		return channelOf(name, append(all, singlesEmitter("out"))...)
	}

	// The queues of one channel change from before to after, while another channel has those in elsewhere.
	// circles is the queue that the rejection names.
	for _, c := range []struct{ elsewhere, before, after, circles string }{
		{after: "AB BC C"},
		{after: "AB BX"},
		{after: "AB BA", circles: "A"},
		{after: "AB BC CB", circles: "B"},
		{elsewhere: "BC CD DA", after: "AB", circles: "A"},
		{elsewhere: "BC CD D", after: "AB"},
		{elsewhere: "BC", before: "AB C", after: "AB CA", circles: "A"},
		{before: "AB B", after: "A BA"},
	} {
		r := newHarness(t)
		require.Equal(t, command.OK, r.putChannel(channel("d", c.elsewhere)).Status)
		require.Equal(t, command.OK, r.putChannel(channel("c", c.before)).Status)

		want := channel("c", c.after)
		if c.circles != "" {
			require.Contains(t, r.m.QueueConflict(&want), "queue "+c.circles+" leads back", c)
		}
		require.Equal(t, c.circles == "", r.putChannel(want).Status == command.OK, c)
	}
}

func TestAnEmitterBecomesAQueueOrStopsBeingOneOnlyWhileNothingIsPending(t *testing.T) {
	kinds := []spec.Emitter{spec.NewQueue("e", "Q"), singlesEmitter("e")}
	for i, from := range kinds {
		r, e := withFivePendingEvents(t, from)
		to := channelOf("c", kinds[1-i])

		r.report(e, command.Outcome{First: 1, Last: 4, Kind: delivery.Delivered})
		require.Equal(t, command.Malformed, r.putChannel(to).Status)

		r.report(e, command.Outcome{First: 5, Last: 5, Kind: delivery.Delivered})
		require.Equal(t, command.OK, r.putChannel(to).Status)

		_, listed := r.m.Queue("Q")
		require.Equal(t, from.Queue == nil, listed)
	}
}

// Purging a queue with four pending events reports that number, and releases the copies that compaction had made of
// them (carried events).
func TestAPurgeCountsItsEventsFreesTheLogAndIsHarmlessWhenRetried(t *testing.T) {
	r, e := withFivePendingEvents(t, spec.NewQueue("e", "Q"))
	r.report(e, command.Outcome{First: 2, Last: 2, Kind: delivery.Delivered})
	require.Equal(t, command.OK, r.carry(r.carryCommand("c", 1, 5, notCarried, positions(r.m.Floor(), 0, 5))))

	// The retry finds nothing to discard, and begins no further epoch.
	for _, discarded := range []uint64{4, 0} {
		res, err := command.DecodePlainResult(r.apply(command.Purge{EmitterRef: e.EmitterRef, Last: 5})[0])
		require.NoError(t, err)
		require.Equal(t, command.PurgeCounts{Discarded: discarded}.Result(), res)
		require.Equal(t, e.Epoch+1, r.emitter("c", 0).Epoch)
		require.Zero(t, r.m.CarriedTotal())
	}
}

// Queues reuse delivery outcomes: a worker's lease is recorded as a failed attempt of ClassLease, and a transfer to the
// dead-letter queue as Moved.
func TestLeasesAndRedrivesAreValidOutcomes(t *testing.T) {
	r := newHarness(t)
	e, lease := failingBatch(r)
	lease.Class = delivery.ClassLease
	require.Equal(t, command.OK, r.report(e, lease))
	require.Equal(t, command.OK, r.report(e, command.Outcome{First: 1, Last: 2, Kind: delivery.Moved}))
}

// Each lease of a queue's event records the id of the receive call that took it, so that a retry of that call can
// return the same events.
func TestAReceiveFindsAllOfItsLeasesAndNoneOfAnother(t *testing.T) {
	r, e := withFivePendingEvents(t, spec.NewQueue("e", "Q"))
	lease := func(seq, receive uint64) {
		r.stamp += second
		require.Equal(t, command.OK, r.report(e, command.Outcome{
			First:    seq,
			Last:     seq,
			Kind:     delivery.Failed,
			Class:    delivery.ClassLease,
			Attempts: 1,
			At:       r.stamp,
			Wait:     command.Wait{RetryAfter: second, Receive: receive},
		}))
	}

	const first, next = 7, 8
	lease(1, first)
	lease(2, first)
	lease(3, first)
	lease(3, next)
	lease(4, next)

	// LeasedBy maps each event to its count of receives. Event 3 now belongs to the later receive.
	for _, m := range []*Machine{r.m, r.reopen()} {
		require.Equal(t, map[uint64]uint32{1: 1, 2: 1}, m.LeasedBy(e.EmitterRef, first))
		require.Equal(t, map[uint64]uint32{3: 2, 4: 1}, m.LeasedBy(e.EmitterRef, next))
	}
}

// Only the exact text of a queue's message id resolves to its event. Truncated, extended and reformatted variants do
// not.
func TestAMessageIDHasOneSpelling(t *testing.T) {
	m := newHarness(t).m
	id := m.MessageID(event.Position{Index: 0xAB, Ordinal: 1})

	for _, text := range []string{id, "", "x", id[:8], id + "00", id + "x", strings.ToUpper(id), strings.ReplaceAll(id, "-", "")} {
		_, ok := m.PositionOfMessage(text)
		require.Equal(t, text == id, ok, text)
	}
}

func TestADeletionWithAConditionSparesAChannelThatHasChanged(t *testing.T) {
	r := newHarness(t)

	// put changes the channel, and returns a deletion of exactly that version.
	put := func(window spec.Duration) command.ChannelDelete {
		c := spec.Channel{Name: "c", Semantics: spec.AtLeastOnce, Order: spec.OrderNone, Dedup: spec.Dedup{Window: window}, Emitters: []spec.Emitter{spec.NewQueue("q", "q")}}
		c.ApplyDefaults()
		result, err := command.DecodeChannelResult(r.apply(command.ChannelPut{Spec: c.Canonical()})[0])
		require.NoError(t, err)
		return command.ChannelDelete{Name: "c", Discard: true, IfIndex: result.Index, IfVersion: result.Version}
	}

	first := put(spec.Duration(time.Hour))
	second := put(spec.Duration(2 * time.Hour))
	require.Equal(t, command.VersionMismatch, statusOf(r.apply(first)[0]))
	require.Equal(t, command.OK, statusOf(r.apply(second)[0]))

	// A channel that is created again has the same version as the first, but another index.
	require.Equal(t, first.IfVersion, put(spec.Duration(time.Hour)).IfVersion)
	require.Equal(t, command.VersionMismatch, statusOf(r.apply(first)[0]), "another channel of that name")
}
