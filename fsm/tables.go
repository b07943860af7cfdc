package fsm

import (
	"fmt"

	"penstock/fsm/internal/wire"
	"penstock/internal/delivery"
)

// table is the number of a table. The numbers are part of the checkpoint and snapshot formats and never change.
type table uint8

// Rows are loaded in the order of these numbers, so a row never needs one of a later table to be read.
const (
	tableMeta             table = 1
	tableChannel          table = 2
	tableTally            table = 3 // a channel's running counters
	tablePoints           table = 4
	tableEmitter          table = 5
	tableProgress         table = 6
	tableResolved         table = 7
	tableBatches          table = 8
	tableRetry            table = 9
	tableDead             table = 10
	tableOffset           table = 11
	tableRejects          table = 12
	tableDedup            table = 13
	tableGenerations      table = 14
	tableTerms            table = 15
	tableHashes           table = 16
	tableRetired          table = 17
	tableAudit            table = 18
	tableClaims           table = 19
	tableClosed           table = 20
	tableCarried          table = 21
	tablePendingCarriedTo table = 22
	tableNextOwners       table = 23
	tableBounds           table = 24
	tableForks            table = 25
	tableJobs             table = 26
	tableSources          table = 27
	tableCheckpoints      table = 28
	tableRouting          table = 29
	tableRemovedNodes     table = 30
	tableGaps             table = 31
	tableChanges          table = 32
	tableCalendar         table = 33
	tableDiscarded        table = 34
	tableCancelled        table = 35
	tableLostDiscards     table = 36
	tableFormerDefaults   table = 37
	tablePreserved        table = 38
	tableLeftOut          table = 39
	tableOffsetGuards     table = 40
	tableTimelines        table = 41
	tableMarks            table = 42

	tableEnd table = iota + 1 // one more than the lines above
)

// tables has one line for each table. The functions lie in the file of the table's subject, and the layout of a row
// stands above its encoder. In keys every number is 8 bytes big-endian. In values n is a varint, z a zigzag varint,
// s a varint length and bytes, and b is 0 or 1. docs/internals/format/state.md lists all layouts.
var tables = [tableEnd]tableDef{
	tableMeta:             global("meta", appendMeta, readMeta),
	tableChannel:          global("channels", appendChannel, readChannel),
	tableTally:            perChannel("tallies", appendTally, readTally, markChannelRowDirty),
	tablePoints:           perChannel("points", appendPoints, readPoints, markPointsDirty),
	tableEmitter:          perEmitter("emitters", appendEmitter, readEmitter, markEmitterRowDirty),
	tableProgress:         perEmitter("progress", appendProgress, readProgress, markEmitterRowDirty),
	tableResolved:         perEmitter("resolved", appendResolved, readResolved, markResolvedDirty),
	tableBatches:          perEmitter("batches", appendBatches, readBatches, markBatchesDirty),
	tableRetry:            perEmitter("retries", appendRetry, readRetry, markRetriesDirty),
	tableDead:             perEmitter("dead", appendLetters, readLetters, markLettersDirty),
	tableOffset:           perChannel("offsets", appendOffset, readOffset, markOffsetsDirty),
	tableRejects:          global("rejects", appendRejects, readRejects),
	tableDedup:            perChannel("dedup", appendDedup, readDedup, markDedupDirty),
	tableGenerations:      perChannel("generations", appendGenerations, readGenerations, markChannelRowDirty),
	tableTerms:            global("terms", appendTerms, readTerms),
	tableHashes:           global("hashes", appendHash, readHash),
	tableRetired:          perChannel("retired", appendRetired, readRetired, markChannelRowDirty),
	tableAudit:            global("audit", appendAuditRecord, readAuditRecord),
	tableClaims:           perEmitter("claims", appendClaim, readClaim, markClaimsDirty),
	tableClosed:           global("closed", appendClosed, readClosed),
	tableCarried:          perChannel("carried", appendCarried, readCarried, dropCarried),
	tablePendingCarriedTo: perEmitter("held", appendPendingCarriedTo, readPendingCarriedTo, markEmitterRowDirty),
	tableNextOwners:       perEmitter("next-owners", appendNextOwner, readNextOwner, markEmitterRowDirty),
	tableBounds:           global("bounds", appendBound, readBound),
	tableForks:            global("forks", appendFork, readFork),
	tableJobs:             global("jobs", appendJob, readJob),
	tableSources:          global("sources", appendSource, readSource),
	tableCheckpoints:      global("checkpoints", appendSourceProgress, readSourceProgress),
	tableRouting:          perEmitter("routing", appendRouting, readRouting, markEmitterRowDirty),
	tableRemovedNodes:     global("removed", appendRemovedNodes, readRemovedNodes),
	tableGaps:             global("gaps", appendGap, readGap),
	tableChanges:          global("changes", appendChanges, readChanges),
	tableCalendar:         global("calendar", appendCalendar, readCalendar),
	tableDiscarded:        perEmitter("discarded", appendDiscarded, readDiscarded, markDiscardedDirty),
	tableCancelled:        perEmitter("cancelled", appendCancelled, readCancelled, markCancelledDirty),
	tableLostDiscards:     perEmitter("lost-discards", appendLostDiscards, readLostDiscards, markEmitterRowDirty),
	tableFormerDefaults:   perChannel("former-defaults", appendFormerDefaults, readFormerDefaults, markChannelRowDirty),
	tablePreserved:        perChannel("preserved", appendPreserved, readPreserved, markPreservedDirty),
	tableLeftOut:          perEmitter("left-out", appendLeftOut, readLeftOut, markLeftOutDirty),
	tableOffsetGuards:     perChannel("offset-guards", appendOffsetGuard, readOffsetGuard, markOffsetGuardsDirty),
	tableTimelines:        global("timelines", appendTimeline, readTimeline),
	tableMarks:            perChannel("marks", appendMarks, readMarks, markMarksDirty),
}

// tableDef connects a table to the state. Build it with global, perChannel or perEmitter.
type tableDef struct {
	name string // in hashes and messages

	// encode appends the value of a row. It reports false if the state has no such row.
	encode func(dst []byte, s *state, id rowID) ([]byte, bool)
	// decode adds a row to the state. It reports a bad row with r.Fail.
	decode func(s *state, id rowID, r *wire.Reader)

	// At most one of these is set. It marks all rows of a channel or emitter that is being removed.
	markChannelDirty func(*state, *channel, table)
	markEmitterDirty func(*state, *emitter, table)
}

// global defines a table whose rows do not vanish with a channel or an emitter.
func global(name string, encode func([]byte, *state, rowID) ([]byte, bool), decode func(*state, rowID, *wire.Reader)) tableDef {
	return tableDef{name: name, encode: encode, decode: decode}
}

// perChannel defines a table whose keys begin with a channel's creation index.
func perChannel(name string, encode func([]byte, *channel, rowID) ([]byte, bool),
	decode func(*state, *channel, rowID, *wire.Reader), markDirty func(*state, *channel, table),
) tableDef {
	def := within(name, "channel", func(s *state, id rowID) *channel { return s.channels[id.nums[0]] }, encode, decode)
	def.markChannelDirty = markDirty
	return def
}

// perEmitter defines a table whose keys begin with the creation indexes of a channel and of one of its emitters.
func perEmitter(name string, encode func([]byte, *emitter, rowID) ([]byte, bool),
	decode func(*state, *emitter, rowID, *wire.Reader), markDirty func(*state, *emitter, table),
) tableDef {
	find := func(s *state, id rowID) *emitter {
		return s.emitter(delivery.EmitterRef{ChannelIndex: id.nums[0], EmitterIndex: id.nums[1]})
	}
	def := within(name, "emitter", find, encode, decode)
	def.markEmitterDirty = markDirty
	return def
}

// within defines a table whose rows exist only while find returns their parent.
func within[P any](name, parent string, find func(*state, rowID) *P,
	encode func([]byte, *P, rowID) ([]byte, bool), decode func(*state, *P, rowID, *wire.Reader),
) tableDef {
	return tableDef{
		name: name,
		encode: func(dst []byte, s *state, id rowID) ([]byte, bool) {
			if p := find(s, id); p != nil {
				return encode(dst, p, id)
			}
			return dst, false
		},
		decode: func(s *state, id rowID, r *wire.Reader) {
			if p := find(s, id); p != nil {
				decode(s, p, id, r)
				return
			}
			r.Fail("the %s is missing", parent)
		},
	}
}

// markChannelRowDirty is the markDirty function of a table with at most one row for each channel.
func markChannelRowDirty(s *state, c *channel, t table) { s.markDirty(rowKey(t, c.index)) }

// markEmitterRowDirty is the markDirty function of a table with at most one row for each emitter.
func markEmitterRowDirty(s *state, e *emitter, t table) { s.markDirty(rowKey(t, e.ch.index, e.index)) }

func (t table) String() string { return tables[t].name }

// check rejects a number that is not one of this version's tables.
func (t table) check() error {
	if t == 0 || t >= tableEnd {
		return fmt.Errorf("row of table %d: no such table in this version", uint8(t))
	}
	return nil
}

// appendRow appends the value of a row. It reports false if the state has no such row.
func (s *state) appendRow(dst []byte, row string) ([]byte, bool) {
	id := parseRow(row)
	return tables[id.table].encode(dst, s, id)
}

// readRow loads a row. Rows must arrive in key order.
func (s *state) readRow(row string, value []byte) error {
	id := parseRow(row)
	if err := id.table.check(); err != nil {
		return err
	}

	r := wire.NewReader(value)
	tables[id.table].decode(s, id, &r)
	if err := r.Done(); err != nil {
		return fmt.Errorf("row of table %s, key %x: %w", id.table, id.key, err)
	}
	return nil
}

// markChannelDirty marks every row of the channel but those of its emitters.
func (s *state) markChannelDirty(c *channel) {
	s.markDirty(c.rowSpec) // its table is global, because reading this row creates the channel
	for t := tableMeta; t < tableEnd; t++ {
		if markDirty := tables[t].markChannelDirty; markDirty != nil {
			markDirty(s, c, t)
		}
	}
}

// markEmitterDirty marks every row of the emitter.
func (s *state) markEmitterDirty(e *emitter) {
	for t := tableMeta; t < tableEnd; t++ {
		if markDirty := tables[t].markEmitterDirty; markDirty != nil {
			markDirty(s, e, t)
		}
	}
}
