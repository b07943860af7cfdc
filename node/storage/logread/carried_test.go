package logread

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
)

// Two channels share entries, so their carried runs have the same numbers, and duplicates leave gaps in the positions.
func TestAReaderFindsEachCarriedEventAsItWasFromAnyStart(t *testing.T) {
	b := testbed.New(t)
	channels := []uint64{b.Put(stuck("one")).Index, b.Put(stuck("two")).Index}
	for i := range 3 {
		id := func(s string) string { return fmt.Sprint(s, i) }
		b.Commit(b.Request("one", id("a"), id("a"), id("b"), id("c")), b.Request("two", id("x"), id("y"), id("z")))
		b.Advance(time.Millisecond)
	}
	type seen struct {
		id    string
		at    event.Position
		stamp int64
	}
	see := func(it Item) seen {
		e, err := it.Request.Event(it.I)
		require.NoError(t, err)
		return seen{e.ID, it.Position(), it.Request.StampOf(it.I)}
	}
	numbered := func(channelIndex, from uint64) (all []seen) {
		applied, _ := b.Machine.Applied()
		require.NoError(t, New(b.Log, b.Machine, cacheBytes).Numbered(t.Context(), channelIndex, from, applied, nil, func(n Numbered) bool {
			require.Equal(t, from+uint64(len(all)), n.Seq)
			all = append(all, see(n.Item))
			return true
		}))
		return all
	}
	before := [][]seen{numbered(channels[0], 1), numbered(channels[1], 1)}

	carried, _ := b.Machine.Applied()
	// Each channel gets runs of four events, and all runs share one entry.
	var carries []command.Command
	for _, x := range b.Machine.NeededBelow(carried+1, 256) {
		for first := x.First; first <= x.Last; first += 4 {
			c := command.Carry{ChannelIndex: x.ChannelIndex, First: first, Old: x.Location}
			var events event.Joiner
			require.NoError(t, New(b.Log, b.Machine, cacheBytes).Numbered(t.Context(), x.ChannelIndex, first, carried, nil, func(n Numbered) bool {
				require.NoError(t, events.Add(n.Request.Request, n.I))
				c.Spans = append(c.Spans, command.Span{Position: n.Position(), Count: 1, Stamp: n.Request.StampOf(n.I)})
				return n.Seq < min(first+3, x.Last)
			}))
			c.Body = events.Encode(x.ChannelIndex)
			carries = append(carries, c)
		}
	}
	location, _ := b.Commit(carries...)
	b.Commit(b.Request("one", "later"), b.Request("two", "later"))
	b.Log.(*testbed.MemLog).DropBefore(carried + 1)
	applied, _ := b.Machine.Applied()
	r := New(b.Log, b.Machine, cacheBytes)

	for c, channelIndex := range channels {
		want := append(before[c], numbered(channelIndex, uint64(len(before[c])+1))...)
		require.Len(t, want, len(before[c])+1)
		var next event.Position
		for i, e := range want {
			require.Equal(t, want[i:], numbered(channelIndex, uint64(i+1)))
			it, err := r.At(channelIndex, e.at)
			require.NoError(t, err)
			require.Equal(t, e, see(it))

			var rest, step []seen
			_, err = r.Resume(t.Context(), channelIndex, e.at, applied, func(it Item) bool { rest = append(rest, see(it)); return true })
			require.NoError(t, err)
			require.Equal(t, want[i:], rest)
			next, err = r.Resume(t.Context(), channelIndex, next, applied, func(it Item) bool { step = append(step, see(it)); return false })
			require.NoError(t, err)
			require.Equal(t, []seen{e}, step)
		}
	}

	other := before[1][0].at
	_, err := r.At(channels[0], other)
	require.ErrorAs(t, err, new(*GoneError), "the next carried event does not stand in")
	_, err = r.Scan(t.Context(), channels[1], other, applied, func(Item) bool { return true })
	require.ErrorAs(t, err, new(*GoneError), "a scan never passes over what may be deleted")

	require.NoError(t, b.Log.StoreLogs([]*raft.Log{LostEntry(location, 1)}))
	r = New(b.Log, b.Machine, cacheBytes)
	_, err = r.At(channels[1], other)
	require.Equal(t, &LostError{Index: location}, err)
	var all []seen
	_, err = r.Resume(t.Context(), channels[1], other, applied, func(it Item) bool { all = append(all, see(it)); return true })
	require.NoError(t, err)
	require.Len(t, all, 1, "a reader goes on after the lost copies")
}

// stuck returns a channel whose events stay needed.
func stuck(name string) spec.Channel {
	c := channel(name)
	c.Emitters = []spec.Emitter{{Name: "out", Kind: spec.KindStdout, Stdout: &spec.Stdout{}, Batch: spec.Batch{Events: 2, Linger: spec.Duration(time.Minute)}}}
	return c
}

func TestAReaderFindsNoEventAtARejectedOrUnusedPosition(t *testing.T) {
	b := testbed.New(t)
	c := b.Put(channel("orders"))
	index, _ := b.Commit(b.Request("orders", "a", "a"), b.Request("orders", "b"))
	r := New(b.Log, b.Machine, cacheBytes)
	for ordinal, exists := range []bool{true, false, true, false} {
		at := event.Position{Index: index, Ordinal: uint32(ordinal)}
		it, err := r.At(c.Index, at)
		require.Equal(t, exists, err == nil, "%s", at)
		if exists {
			require.Equal(t, at, it.Position())
		}
	}
}

// carryOf returns a command that carries the events first..last of a channel, with placeholders for the erased ones.
func carryOf(t *testing.T, b *testbed.Bed, channelIndex, first, last uint64, erased ...uint64) command.Carry {
	carry := command.Carry{ChannelIndex: channelIndex, First: first}

	var events event.Joiner
	require.NoError(t, New(b.Log, b.Machine, cacheBytes).Numbered(t.Context(), channelIndex, first, b.Applied(), nil, func(n Numbered) bool {
		if slices.Contains(erased, n.Seq) {
			events.AddErased()
		} else {
			require.NoError(t, events.Add(n.Request.Request, n.I))
		}
		carry.Spans = append(carry.Spans, command.Span{Position: n.Position(), Count: 1, Stamp: n.Request.StampOf(n.I)})
		return n.Seq < last
	}))

	carry.Body = events.Encode(channelIndex)
	return carry
}

// Two nodes carry the same events, and their commands share an entry. If an emitter was added between their reads, one
// copy lacks a payload that is needed again, so the state machine rejects it. The state names only the entry.
func TestAReaderDoesNotUseARejectedCopy(t *testing.T) {
	type copyFunc func(first, last uint64, erased ...uint64) command.Carry

	for name, copies := range map[string]func(copyFunc) []command.Command{
		"the rejected one is first": func(of copyFunc) []command.Command {
			return []command.Command{of(1, 4, 1), of(1, 4)}
		},
		"the rejected one is last": func(of copyFunc) []command.Command {
			return []command.Command{of(1, 4), of(1, 4, 1)}
		},
		"two rejected ones lack different payloads": func(of copyFunc) []command.Command {
			return []command.Command{of(1, 4, 1), of(1, 4, 3), of(1, 4)}
		},
		"the rejected one spans two accepted ones": func(of copyFunc) []command.Command {
			return []command.Command{of(1, 4, 2, 3), of(1, 2), of(3, 4)}
		},
		"the rejected one overlaps in part": func(of copyFunc) []command.Command {
			return []command.Command{of(2, 3, 3), of(1, 4), of(3, 4, 4)}
		},
		"the rejected one has a wrong position": func(of copyFunc) []command.Command {
			wrong := of(1, 4)
			wrong.Spans[3].Index += 100
			return []command.Command{wrong, of(1, 4)}
		},
		"the rejected one has the body of another channel": func(of copyFunc) []command.Command {
			wrong := of(1, 4)
			other := []event.Event{testbed.Event("w"), testbed.Event("x"), testbed.Event("y"), testbed.Event("z")}
			wrong.Body, _ = event.EncodeRequest(nil, event.RequestHeader{ChannelIndex: wrong.ChannelIndex + 1}, event.HashKey{1}, other, nil, nil)
			return []command.Command{wrong, of(1, 4)}
		},
	} {
		t.Run(name, func(t *testing.T) {
			b := testbed.New(t)
			c := b.Put(stuck("orders"))
			original := b.Send("orders", "a", "b", "c", "d").Index
			b.Commit(copies(func(first, last uint64, erased ...uint64) command.Carry {
				return carryOf(t, b, c.Index, first, last, erased...)
			})...)
			require.EqualValues(t, 4, b.Machine.CarriedTotal().Events)

			var ids []string
			require.NoError(t, New(b.Log, b.Machine, cacheBytes).Numbered(t.Context(), c.Index, 1, b.Applied(), nil, func(n Numbered) bool {
				require.Equal(t, event.Position{Index: original, Ordinal: uint32(n.Seq - 1)}, n.Position())
				e, err := n.Request.Event(n.I)
				require.NoError(t, err)
				ids = append(ids, e.ID)
				return n.Seq < 4
			}))
			require.Equal(t, []string{"a", "b", "c", "d"}, ids)
		})
	}
}

// The accepted copy has a placeholder too, for an event that was delivered.
func TestADeadLetterIsReadFromTheCopyThatHasItsPayload(t *testing.T) {
	b := testbed.New(t)
	c := b.Put(stuck("orders"))
	e := b.Own(b.Emitter("orders", "out"), "n1")
	delivered := event.Position{Index: b.Send("orders", "a", "b").Index}
	dead := event.Position{Index: delivered.Index, Ordinal: 1}
	require.Equal(t, command.OK, b.Report(e,
		command.Outcome{First: 1, Last: 1, Kind: delivery.Delivered},
		command.Outcome{First: 2, Last: 2, Kind: delivery.Dead, Positions: []event.Position{dead}}))

	location, _ := b.Commit(carryOf(t, b, c.Index, 1, 2, 1, 2), carryOf(t, b, c.Index, 1, 2, 1))
	b.Log.(*testbed.MemLog).DropBefore(location)
	r := New(b.Log, b.Machine, cacheBytes)

	it, err := r.At(c.Index, dead)
	require.NoError(t, err)
	letter, err := it.Request.Event(it.I)
	require.NoError(t, err)
	require.Equal(t, "b", letter.ID)

	_, err = r.At(c.Index, delivered)
	require.ErrorAs(t, err, new(*GoneError))
}

// A replay job reads the original of an event whose copy has no payload, and gives the event up after a GoneError.
func TestAnErasedCopyDoesNotHideASilentMember(t *testing.T) {
	b := testbed.New(t)
	c := b.Put(stuck("orders"))
	e := b.Own(b.Emitter("orders", "out"), "n1")
	erased := event.Position{Index: b.Send("orders", "a", "b").Index}
	require.Equal(t, command.OK, b.Report(e, command.Outcome{First: 1, Last: 1, Kind: delivery.Delivered}))
	location, _ := b.Commit(carryOf(t, b, c.Index, 1, 2, 1))
	require.LessOrEqual(t, b.Machine.Horizon(), erased.Index)

	// This node has joined after the carry. Its only peer is given by the first index of its log.
	b.Log.(*testbed.MemLog).DropBefore(location)
	read := func(p event.Position, peer fromLog) error {
		log := NewClusterLog("self", b.Log, b.Machine, peers{peer})
		_, err := New(log, b.Machine, cacheBytes).ForClients(b.Now).At(c.Index, p)
		return err
	}

	const unreachable = 0
	require.ErrorIs(t, read(erased, unreachable), ErrNoResponse)
	require.NoError(t, read(event.Position{Index: erased.Index, Ordinal: 1}, unreachable), "a copy with a payload is enough")
	require.ErrorAs(t, read(erased, fromLog(location)), new(*GoneError), "the peer responds, and lacks the original too")
}
