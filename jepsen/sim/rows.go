package main

import (
	"bytes"
	"encoding/binary"
	"io"
	"math"
	"os"
	"slices"
)

// row is the place of one row of the state in a checkpoint. Its key and its value lie next to each other.
type row struct {
	at       int
	keyBytes int
	content  []byte // the key and the value
	// leads is true if the row is the first of its page, and a branch page therefore repeats its key.
	leads bool
}

// These constants describe bbolt's file. All offsets count from the start of a page.
const (
	pageHeaderBytes, elementBytes, bucketHeaderBytes = 16, 16, 16

	pageFlagsAt, pageCountAt            = 8, 10
	pageSizeAt, rootPageAt, commitNumAt = 24, 32, 64 // in the two meta pages

	branchPage = 1
)

// boltFile is the content of a sound bbolt file. We read it by hand, because bbolt doesn't tell where a row is.
type boltFile []byte

func readBolt(f *os.File) boltFile {
	return made(io.ReadAll(io.NewSectionReader(f, 0, math.MaxInt64)))
}

func (f boltFile) u16(at int) int { return int(binary.LittleEndian.Uint16(f[at:])) }
func (f boltFile) u32(at int) int { return int(binary.LittleEndian.Uint32(f[at:])) }
func (f boltFile) u64(at int) int { return int(binary.LittleEndian.Uint64(f[at:])) }

// pageAt returns the offset of the page whose number is stored at the given offset.
func (f boltFile) pageAt(at int) int { return f.u64(at) * f.u32(pageSizeAt) }

// tables returns the rows of the latest commit, for each table that has any.
func (f boltFile) tables() (tables [][]row) {
	meta := 0
	if second := f.u32(pageSizeAt); f.u64(second+commitNumAt) > f.u64(commitNumAt) {
		meta = second
	}

	for _, bucket := range f.rowsBelow(f.pageAt(meta + rootPageAt)) {
		if bucket.keyBytes != 1 {
			continue // only a table has a name of one byte
		}

		// A small bucket has no page number, and its only page follows its header.
		header := bucket.at + bucket.keyBytes
		page := f.pageAt(header)
		if page == 0 {
			page = header + bucketHeaderBytes
		}

		if rows := f.rowsBelow(page); len(rows) > 0 {
			tables = append(tables, rows)
		}
	}
	return tables
}

func (f boltFile) rowsBelow(page int) (rows []row) {
	for i := range f.u16(page + pageCountAt) {
		element := page + pageHeaderBytes + i*elementBytes

		if f.u16(page+pageFlagsAt) == branchPage {
			below := f.rowsBelow(f.pageAt(element + 8))
			below[0].leads = true
			rows = append(rows, below...)
			continue
		}

		at, keyBytes, valueBytes := element+f.u32(element+4), f.u32(element+8), f.u32(element+12)
		rows = append(rows, row{at: at, keyBytes: keyBytes, content: f[at : at+keyBytes+valueBytes]})
	}
	return rows
}

// has reports whether the latest commit has a row with the same content, wherever that is now.
func (f boltFile) has(want row) bool {
	return slices.ContainsFunc(slices.Concat(f.tables()...), func(r row) bool { return bytes.Equal(r.content, want.content) })
}

// flipRow flips one bit in the key or the value of a row, and returns the damaged row with the offset of that bit's byte.
// It returns false if the checkpoint has no such bit.
func flipRow(d dice, checkpoint *os.File) (damaged row, at int, found bool) {
	tables := readBolt(checkpoint).tables()
	if len(tables) == 0 {
		return row{}, 0, false
	}

	// Draw the table first, because the small ones have the rows that are seldom written again.
	r := pick(d, pick(d, tables...)...)

	// A key that a branch page repeats is part of bbolt's own structure, whose damage may end a node.
	from, to := r.keyBytes, len(r.content)
	if !r.leads && (from == to || d.oneIn(3)) {
		from, to = 0, r.keyBytes
	}
	if from == to {
		return row{}, 0, false
	}

	i := from + d.IntN(to-from)
	r.content[i] ^= 1 << d.IntN(8)
	made(checkpoint.WriteAt(r.content[i:i+1], int64(r.at+i)))
	return r, r.at + i, true
}
