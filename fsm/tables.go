package fsm

import (
	"fmt"

	"penstock/fsm/internal/wire"
)

// The tables. A row of an earlier table never needs one of a later table to be read. In keys every number is 8 bytes
// big-endian; in values  n = varint, z = zigzag varint, s = varint length + bytes, b = 0 or 1.
//
//	 #  table        key                          value
//	 1  meta         "clock"                      stamp z, horizon n, number of applied entries n
//	                 "cluster"                    set b, id [16], key [32], name s
//	                 "created"                    last creation index n
//	                 "feature"                    level n
//	 2  channels     channel                      version n, canonical spec s, count n, { emitter n, name s } in spec order
//	 3  tallies      channel                      seq n, duplicates n, poisoned n, bytes n, last stamp z
//	 4  points       channel, first seq           count n, { seq n, index n, stamp z, prev z, bytes n }, each but the first
//	                                              as the difference to the one before
//	 5  emitters     channel, emitter             owner s, epoch n, paused b, start n; if set: paused at z
//	 6  progress     channel, emitter             low n, cut n, open events n, bytes n, since z, need: seq n, index n, stamp z,
//	                                              prev z, bytes n; delivered n, dead n, poison n, discarded n, lost n
//	 7  resolved     channel, emitter, block      64 words of 8 bytes little-endian: bit i is seq block*4096+i
//	 8  runs         channel, emitter, first seq  count n, { length n, count n }
//	 9  retries      channel, emitter, first seq  attempts n, first failed z, last failed z, class n, status n, reason s,
//	                                              attempted b; if either is set: paused z, command.Wait
//	10  dead         channel, emitter, first seq  poison b, class n, status n, attempts n, reason s, at z, stamp z, node s,
//	                                              epoch n, batch [16], count n, { index difference n, ordinal n, replays n,
//	                                              closed b }
//	11  offsets      channel, source and partition, each s in the key    24 bytes, event.SourceOffset
//	12  rejects      index                        count n, { request n }, bitmap s
//	13  dedup        channel, chunk               base index n, base seq n, count n, { key [16], id hash [8], content hash
//	                                              [8], index n, ordinal n, seq n }
//	14  generations  channel                      first chunk n, closed b, shortened z, count n, { from z, to z, chunks n, keys n }
//	15  applied      row of the ring              count n, { index n, term n }
//	16  hashes       k                            index n, hash s
//	17  retired      channel                      count n, { name s, emitter n, accepted, delivered, dead, poison,
//	                                              discarded, lost: n }; then, unless all are 0, { filtered n }
//	18  audit        number                       id [16], at z, actor s, action s, reason s, request id s, count n,
//	                                              { target s }, open b, result s, detail s, closed at z
//	19  claims       channel, emitter, seq        id [16], scheduled b, stamp z
//	20  settled      chunk                        count n, { channel n, emitter n, seq n, index n, ordinal n, outcome kind 1,
//	                                              stamp z }
//	21  carried      channel, first seq           location n, bytes n, count n, { index difference n, ordinal n, count n,
//	                                              stamp difference z }
//	22  held         channel, emitter             seq n
//	23  heirs        channel, emitter             node s
//	24  bounds       "dedup"                      bytes n
//	25  forks        index                        cluster id [16]
//	26  jobs         job                          job-start, job results, state 1, channel, emitter, to, actor, detail,
//	                                              filter: s, started z, ended z, batch events, batch bytes, next, last,
//	                                              total, expired: n, count n, { type s }
//	27  sources      source                       channel name s, channel n, active b, removed at z, revision n, spec s,
//	                                              owner s, next owner s, epoch n, paused b
//	28  checkpoints  source                       last request n, stamp z, checkpoint s, accepted n, duplicates n, poisoned n
//	29  routing      channel, emitter             decided n, selected n, filtered n, drain to n, count n, { last n, draining b,
//	                                              filter s, count n, { type s } }, count n, { too costly seq n }
const (
	tableMeta        table = 1
	tableChannel     table = 2
	tableTally       table = 3
	tablePoints      table = 4
	tableEmitter     table = 5
	tableProgress    table = 6
	tableResolved    table = 7
	tableBatches     table = 8
	tableRetry       table = 9
	tableDead        table = 10
	tableOffset      table = 11
	tableRejects     table = 12
	tableDedup       table = 13
	tableGenerations table = 14
	tableTerms       table = 15
	tableHashes      table = 16
	tableRetired     table = 17
	tableAudit       table = 18
	tableClaims      table = 19
	tableClosed      table = 20
	tableCarried     table = 21
	tableHeld        table = 22
	tableNextOwners  table = 23
	tableBounds      table = 24
	tableForks       table = 25
	tableJobs        table = 26
	tableSources     table = 27
	tableCheckpoints table = 28
	tableRouting     table = 29
	tableEnd         table = 30
)

var tableNames = [tableEnd]string{
	tableMeta: "meta", tableChannel: "channels", tableTally: "tallies", tablePoints: "points", tableEmitter: "emitters",
	tableProgress: "progress", tableResolved: "resolved", tableBatches: "runs", tableRetry: "retries", tableDead: "dead",
	tableOffset: "offsets", tableRejects: "rejects", tableDedup: "dedup", tableGenerations: "generations",
	tableSources: "sources", tableCheckpoints: "checkpoints",
	tableTerms: "applied", tableHashes: "hashes", tableRetired: "retired", tableAudit: "audit",
	tableClaims: "claims", tableClosed: "settled", tableCarried: "carried", tableHeld: "held",
	tableNextOwners: "heirs", tableBounds: "bounds", tableForks: "forks", tableJobs: "jobs", tableRouting: "routing",
}

func (t table) String() string { return tableNames[t] }

// appendRow appends the value of a row; false when the state has no such row.
func (s *state) appendRow(dst []byte, row string) ([]byte, bool) {
	id := parseRow(row)
	switch id.table {
	case tableMeta:
		return s.appendMeta(dst, row), true
	case tableRejects:
		r := s.rejects[id.nums[0]]
		if r == nil {
			return dst, false
		}
		return r.appendRow(dst), true
	case tableSources, tableCheckpoints:
		return s.sources.appendRow(dst, id)
	case tableTerms:
		return s.appendTerms(dst, id.nums[0])
	case tableHashes:
		return s.appendHash(dst, id.nums[0])
	case tableAudit:
		return s.audit.appendRow(dst, id.nums[0])
	case tableClosed:
		return s.closedLetters.appendRow(dst, id.nums[0])
	case tableJobs:
		return s.jobs.appendRow(dst, id.nums[0])
	case tableForks:
		return s.appendFork(dst, id.nums[0])
	case tableBounds:
		return wire.AppendUint(dst, s.dedupBound), s.dedupBound > 0
	}
	c := s.channels[id.nums[0]]
	if c == nil {
		return dst, false
	}
	switch id.table {
	case tableEmitter, tableProgress, tableResolved, tableBatches, tableRetry, tableDead, tableClaims, tableHeld, tableNextOwners,
		tableRouting:
		e := c.emitter(id.nums[1])
		if e == nil {
			return dst, false
		}
		return e.appendRow(dst, id)
	}
	return c.appendRow(dst, id)
}

func (c *channel) appendRow(dst []byte, id rowID) ([]byte, bool) {
	switch id.table {
	case tableChannel:
		dst = wire.AppendBytes(wire.AppendUint(dst, c.version), c.canonical)
		dst = wire.AppendUint(dst, uint64(len(c.emitters)))
		for _, e := range c.emitters {
			dst = wire.AppendString(wire.AppendUint(dst, e.index), e.name)
		}
		return dst, true
	case tableTally:
		dst = wire.AppendUint(wire.AppendUint(dst, c.seq), c.duplicates)
		dst = wire.AppendUint(wire.AppendUint(dst, c.poisoned), c.bytes)
		return wire.AppendInt(dst, c.lastStamp), true
	case tablePoints:
		return c.points.appendRow(dst, id.nums[1])
	case tableOffset:
		return c.appendOffset(dst, id)
	case tableDedup:
		return c.dedup.appendChunk(dst, id.nums[1])
	case tableGenerations:
		return c.dedup.appendGenerations(dst), true
	case tableCarried:
		return c.appendCarried(dst, id.nums[1])
	case tableRetired:
		return appendRetired(dst, c.retired), len(c.retired) > 0
	}
	return dst, false
}

func (e *emitter) appendRow(dst []byte, id rowID) ([]byte, bool) {
	switch id.table {
	case tableEmitter:
		dst = wire.AppendUint(wire.AppendString(dst, e.owner), e.epoch)
		dst = wire.AppendUint(wire.AppendBool(dst, e.paused), e.start)
		if e.pausedAt != 0 {
			dst = wire.AppendInt(dst, e.pausedAt)
		}
		return dst, true
	case tableProgress:
		return e.appendProgress(dst), true
	case tableResolved:
		b := e.blocks[id.nums[2]]
		if b == nil {
			return dst, false
		}
		for _, w := range b.words {
			dst = wire.AppendWord(dst, w)
		}
		return dst, true
	case tableBatches:
		return e.batches.appendRow(dst, id.nums[2])
	case tableRetry:
		return e.appendRetry(dst, id.nums[2])
	case tableClaims:
		return e.appendClaim(dst, id.nums[2])
	case tableRouting:
		return e.routing.appendRow(dst)
	case tableHeld:
		return wire.AppendUint(dst, e.held), e.held > 0
	case tableNextOwners:
		return wire.AppendString(dst, e.nextOwner), e.nextOwner != ""
	}
	return e.appendLetters(dst, id.nums[2])
}

// readRow loads a row. Rows must arrive in key order.
func (s *state) readRow(row string, value []byte) error {
	id := parseRow(row)
	if id.table == 0 || id.table >= tableEnd {
		return fmt.Errorf("row of table %d: no such table in this version", id.table)
	}
	r := wire.NewReader(value)
	err := s.readTable(row, id, &r)
	if err == nil {
		err = r.Done()
	}
	if err != nil {
		return fmt.Errorf("row of table %s, key %x: %w", id.table, id.key, err)
	}
	return nil
}

func (s *state) readTable(row string, id rowID, r *wire.Reader) error {
	switch id.table {
	case tableMeta:
		return s.readMeta(row, r)
	case tableChannel:
		return s.readChannel(id.nums[0], r)
	case tableRejects:
		s.rejects[id.nums[0]] = readRejects(r)
		s.rejectLine = append(s.rejectLine, id.nums[0])
		return nil
	case tableSources, tableCheckpoints:
		return s.sources.readRow(id, r)
	case tableTerms:
		return s.readTerms(id.nums[0], r)
	case tableHashes:
		s.hashes = append(s.hashes, RingHash{K: id.nums[0], Index: r.Uint(), Hash: r.String(64)})
		return nil
	case tableAudit:
		s.audit.readRow(id.nums[0], r)
		return nil
	case tableClosed:
		s.closedLetters.readRow(id.nums[0], r)
		return nil
	case tableJobs:
		s.jobs = append(s.jobs, readJob(id.nums[0], r))
		return nil
	case tableForks:
		s.readFork(id.nums[0], r)
		return nil
	case tableBounds:
		if row != rowDedupBound {
			return fmt.Errorf("no such row")
		}
		s.dedupBound = r.Uint()
		return nil
	}
	return s.readChannelTable(row, id, r)
}

// readChannelTable reads a row that belongs to a channel, or to one of its emitters.
func (s *state) readChannelTable(row string, id rowID, r *wire.Reader) error {
	c := s.channels[id.nums[0]]
	if c == nil {
		return fmt.Errorf("channel %d is missing", id.nums[0])
	}
	switch id.table {
	case tableCarried:
		s.readCarried(c, row, id.nums[1], r)
		return nil
	case tableEmitter, tableProgress, tableResolved, tableBatches, tableRetry, tableDead, tableClaims, tableHeld, tableNextOwners,
		tableRouting:
		e := c.emitter(id.nums[1])
		if e == nil {
			return fmt.Errorf("emitter %d of channel %d is missing", id.nums[1], id.nums[0])
		}
		e.readRow(row, id, r)
		if id.table == tableDead && r.Err() == nil {
			s.indexLetters(e, e.letters[len(e.letters)-1])
		}
		return nil
	}
	return c.readRow(row, id, r)
}

func (c *channel) readRow(row string, id rowID, r *wire.Reader) error {
	switch id.table {
	case tableTally:
		c.seq, c.duplicates, c.poisoned, c.bytes, c.lastStamp = r.Uint(), r.Uint(), r.Uint(), r.Uint(), r.Int()
	case tablePoints:
		c.points.readRow(row, r)
	case tableOffset:
		return c.readOffset(row, id, r)
	case tableDedup:
		c.dedup.readChunk(row, id.nums[1], r)
	case tableGenerations:
		return c.dedup.readGenerations(r)
	case tableRetired:
		c.retired = readRetired(r)
	}
	return nil
}

func (e *emitter) readRow(row string, id rowID, r *wire.Reader) {
	switch id.table {
	case tableEmitter:
		e.owner, e.epoch, e.paused, e.start = r.String(1024), r.Uint(), r.Bool(), r.Uint()
		if r.Len() > 0 {
			e.pausedAt = r.Int()
		}
	case tableProgress:
		e.readProgress(r)
	case tableResolved:
		b := &block{row: row}
		for i := range b.words {
			b.words[i] = r.Word()
		}
		e.blocks[id.nums[2]] = b
		e.count += b.ones()
	case tableBatches:
		e.batches.readRow(row, id.nums[2], r)
	case tableRetry:
		e.retries[id.nums[2]] = e.readRetry(row, r)
	case tableDead:
		e.letters = append(e.letters, readLetters(row, id.nums[2], r))
	case tableClaims:
		e.claims[id.nums[2]] = readClaim(row, r)
	case tableRouting:
		e.routing.readRow(r)
	case tableHeld:
		e.held = r.Uint()
	case tableNextOwners:
		e.nextOwner = r.String(1024)
	}
}
