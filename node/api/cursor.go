package api

import (
	"fmt"
	"hash/crc32"
	"math/bits"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/fsm"
)

// A cursor is the value of Penstock-Next. Clients treat it as a position, so all that it says beyond one lies in the 32 bits of
// the ordinal:
//
//	| skip 1 | 0 | ordinal 30 |
//	| skip 1 | 1 | width 5 | ordinal, in width bits | tag, in 25 - width bits |
//
// The tag is a part of the hash of the timeline that the reader has read last. Most cursors point between two entries, so they
// have the whole 25 bits for it. Cursors with the same index sort like their positions.
const (
	cursorSkipFlag   = 1 << 31
	cursorSharedBits = 25
)

// cursor is a position in the log, with what the reader's previous page knew about it.
type cursor struct {
	event.Position
	// skips is set if a read without ?from= has ended among carried or expired events. It allows the next page to skip deleted
	// events too, while any other position in that part of the log gets 410.
	skips bool

	tag     uint32
	tagBits int // 0 if there is no tag
}

func parseCursor(text string) (cursor, error) {
	p, err := event.ParsePosition(text)
	if err != nil {
		return cursor{}, err
	}

	c := cursor{Position: p, skips: p.Ordinal&cursorSkipFlag != 0}
	c.Ordinal &^= cursorSkipFlag

	width := int(c.Ordinal &^ apitype.TagFlag >> cursorSharedBits)
	if c.Ordinal&apitype.TagFlag == 0 || width >= cursorSharedBits {
		return c, nil
	}

	shared := lowBits(c.Ordinal, cursorSharedBits)
	c.tagBits = cursorSharedBits - width
	c.tag = lowBits(shared, c.tagBits)
	c.Ordinal = shared >> c.tagBits
	return c, nil
}

func (c cursor) String() string {
	p := c.Position
	if c.tagBits > 0 {
		p.Ordinal = apitype.TagFlag | uint32(cursorSharedBits-c.tagBits)<<cursorSharedBits | c.Ordinal<<c.tagBits | c.tag
	}
	if c.skips {
		p.Ordinal |= cursorSkipFlag
	}
	return p.String()
}

func lowBits(v uint32, n int) uint32 { return v & (1<<n - 1) }

// lastRead returns the last entry of which the reader has seen anything.
func (c cursor) lastRead() uint64 {
	if c.Ordinal == 0 && c.Index > 0 {
		return c.Index - 1
	}
	return c.Index
}

// in returns the cursor with the tag of a timeline.
func (c cursor) in(t fsm.Timeline) cursor {
	c.tagBits = max(0, cursorSharedBits-bits.Len32(c.Ordinal))
	c.tag = tagOf(t, c.tagBits)
	return c
}

func (c cursor) isIn(t fsm.Timeline) bool { return c.tag == tagOf(t, c.tagBits) }

func tagOf(t fsm.Timeline, tagBits int) uint32 { return lowBits(crc32.ChecksumIEEE(t.ID[:]), tagBits) }

// cursorAt returns the cursor for a position that this node has read up to. It has no tag below feature level 2, because a node of
// 0.3.0 would take the tag for an ordinal, and skip events.
func (a tailAPI) cursorAt(p event.Position) cursor {
	c := cursor{Position: p}
	if a.machine.NewestTimeline() == 0 {
		return c
	}

	timeline, certain := a.machine.TimelineAt(c.lastRead())
	if !certain {
		return c
	}
	return c.in(timeline)
}

// rewoundError says that a cursor comes from a part of the log that the cluster has lost.
type rewoundError struct {
	// first is an index at or before the first entry that the reader has not seen.
	first uint64
}

func (e rewoundError) Error() string {
	return fmt.Sprintf("the log has gone back behind this position, in a restore, a recovery or to an older disk; the events that you have not read begin at or after index %d", e.first)
}

// maxTrailingRaftEntries is how many of Raft's own entries a node may have yet to learn of, when it has applied every command.
const maxTrailingRaftEntries = 8

// checkCursor returns a rewoundError if the log has gone back behind a cursor. oldest is the channel's first readable index.
// If the cursor is ahead of this node, the node must be current.
func (a tailAPI) checkCursor(c cursor, oldest uint64) error {
	rewound := rewoundError{first: max(oldest, 1)}
	if c.tagBits == 0 {
		// Without a restore, a position beyond the end is more likely to come from a reader who waits for it.
		if a.machine.HasForked() && a.isBeyondEnd(c) {
			return rewound
		}
		return nil
	}

	timeline, certain := a.machine.TimelineAt(c.lastRead())
	if c.isIn(timeline) || !certain {
		return nil
	}

	// If the reader's timeline was lost as a whole, nothing says where the two logs part. Tags can match by chance, and the
	// earliest match skips the least.
	for timeline.First > 0 {
		timeline, _ = a.machine.TimelineAt(timeline.First - 1)
		if c.isIn(timeline) {
			rewound.first = timeline.Last + 1
		}
	}
	return rewound
}

// isBeyondEnd reports whether no node can have read up to a cursor. This node must be current.
func (a tailAPI) isBeyondEnd(c cursor) bool {
	end := a.cluster.Applied()
	if c.Ordinal == 0 {
		end += maxTrailingRaftEntries
	}
	return c.lastRead() > end
}
