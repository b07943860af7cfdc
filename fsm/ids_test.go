package fsm

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
)

func TestKeysThatDifferInAnyByteAreNoDuplicates(t *testing.T) {
	// The index holds a single key, which is all zeros.
	var key [16]byte
	d := dedup{chunks: []*dedupChunk{{keys: [][16]byte{key}, contents: []uint64{0}, index: []uint32{0}, ordinal: []uint32{0}, seq: []uint32{0}}}}
	d.insert(&key, 0, 0)
	_, ok := d.find(&key)
	require.True(t, ok)

	for i := range key {
		other := key
		other[i] = 1
		_, ok := d.find(&other)
		require.False(t, ok, i)
	}
}

// The ids of dead letters, batches and replayed events are hashes that depend on every one of their inputs. A dead
// letter's id has only one valid spelling.
func TestALetterHasOneSpellingAndEveryPartOfItsPlaceChangesItsIDs(t *testing.T) {
	m := newHarness(t).m
	ids := map[string]bool{}

	// Each bit of n changes one input of every kind of id, and no id may appear twice.
	for n := range uint64(16) {
		ref := delivery.EmitterRef{ChannelIndex: n & 1, EmitterIndex: n & 2}
		p := event.Position{Index: n & 4, Ordinal: uint32(n & 8)}
		far := event.Position{Index: 99}
		job := Job{JobStart: command.JobStart{ID: [16]byte{15: byte(n & 1)}}}
		for _, id := range []string{
			m.DeadLetterID(ref, p),
			m.BatchID(ref, p, far),
			m.BatchID(ref, far, p),
			KeptPoisonID(fmt.Sprint(n&3), p),
			job.BatchID([]uint64{n & 2, n & 4, n & 8}),
			job.EventID(n &^ 1),
		} {
			require.False(t, ids[id], n)
			ids[id] = true
		}
	}

	// Only 32 lowercase hex digits are an id.
	id := strings.Repeat("ab", 16)
	for text, want := range map[string]bool{id: true, id[:31] + "B": false, id[:30]: false, id + "ab": false} {
		_, ok := parseLetterID(text)
		require.Equal(t, want, ok, text)
	}
}

// Each restore from a backup (a fork) changes the ids of batches that end after it, because their log indexes are
// reused for other events.
func TestABatchGetsANewIDAtEachForkBeforeItsLastEvent(t *testing.T) {
	r := newHarness(t)
	for n := range byte(3) {
		r.apply(command.Tick{})
		id := func(last uint64) string {
			return r.m.BatchID(delivery.EmitterRef{}, event.Position{Index: 1}, event.Position{Index: last})
		}
		old := id(r.index)
		later := id(r.index + 1)

		r.m.Fork([16]byte{n + 1})
		require.Equal(t, old, id(r.index))
		require.NotEqual(t, later, id(r.index+1))
		require.Equal(t, [16]byte{n + 1}, r.reopen().HistoryID())
	}
}

func TestARequestForAnyOtherVersionOfTheSpecIsRejected(t *testing.T) {
	r := newHarness(t)
	c := channelOf("c")
	r.putChannel(c)
	c.Dedup.Window *= 2
	now := r.putChannel(c)

	require.Equal(t, command.StaleSpec, statusOf(r.apply(requestOf(t, now.Index, now.Version-1, nil, "a"))[0]))
	for _, version := range []uint64{now.Version - 1, now.Version + 1} {
		require.Equal(t, command.VersionMismatch, r.putWith(command.ChannelPut{Spec: c.Canonical(), IfVersion: version}).Status)
	}
}

// With dedup.on_full: reject, a request is rejected whole if its new ids would exceed max_keys. Duplicates and events
// without an id ("") do not count.
func TestAFullChannelTakesExactlyItsKeysAndAnyEventWithoutOne(t *testing.T) {
	r := newHarness(t)
	c := channelOf("c")
	c.Dedup.MaxKeys = 3
	c.Dedup.OnFull = "reject"
	r.putChannel(c)
	r.send("c", "a", "b")

	require.Equal(t, command.DedupFull, r.send("c", "c", "a", "d").Status)
	require.EqualValues(t, 2, r.send("c", "a", "", "c").Accepted, "the rejected request has left no key")
	require.EqualValues(t, 1, r.send("c", "").Accepted)
	require.Equal(t, command.DedupFull, r.send("c", "d").Status)
}
