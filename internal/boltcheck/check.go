// Package boltcheck verifies that bbolt can use a file without panicking. bbolt panics on most damage,
// sometimes in its own goroutines, where the caller cannot recover.
//
// The check validates every number before using it and visits each page once, so it always terminates. Each
// reachable page must have a correct header, contain its elements, have ordered keys, and be neither free nor
// referenced twice. Unreachable pages and the content of values are not checked.
//
// The package takes no lock. The caller must prevent concurrent writes.
package boltcheck

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"

	"penstock/internal/vfs"
)

const (
	pageHeader = 16 // id u64, flags u16, count u16, overflow u32
	element    = 16 // branch: pos u32, ksize u32, page u64; leaf: flags u32, pos u32, ksize u32, vsize u32
	bucketHead = 16 // root page u64, sequence u64

	flagBranch   = 0x01
	flagLeaf     = 0x02
	flagFreelist = 0x10
	flagBucket   = 0x01 // of a leaf element
)

// ErrDamaged means that bbolt cannot read the file.
var ErrDamaged = errors.New("invalid bbolt file")

var native = binary.NativeEndian // bbolt writes in the machine's byte order

// File checks the file at path. A missing or empty file passes, because bbolt initialises it.
func File(fsys vfs.FS, path string) error { return checkFile(fsys, path, check) }

// Metas checks that both meta pages are valid. If the newer one is damaged, bbolt silently loses the last
// commit, which for some callers is worse than losing the file. A crash damages neither page as long as
// sector writes are atomic. A missing or empty file passes.
func Metas(fsys vfs.FS, path string) error { return checkFile(fsys, path, checkMetas) }

// checkFile opens the file and runs check, unless the file is missing or empty.
func checkFile(fsys vfs.FS, path string, check func(f io.ReaderAt, size int64) error) error {
	f, err := fsys.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("check bbolt file: %w", err)
	}
	defer f.Close()

	info, err := f.Stat()
	if err != nil {
		return fmt.Errorf("check bbolt file: %w", err)
	}
	if info.Size() == 0 {
		return nil
	}

	if err := check(f, info.Size()); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}

func checkMetas(f io.ReaderAt, size int64) error {
	m, err := readMeta(f, size)
	if err != nil {
		return err
	}

	for _, at := range []int64{0, int64(m.pageSize)} {
		if _, ok := metaAt(f, at); !ok {
			return damage("the root page at byte %d is bad, and the other one may be older", at)
		}
	}
	return nil
}

type checker struct {
	f    io.ReaderAt
	size int64
	meta meta
	seen []uint64 // a bit for each page that was reached
	leaf []byte   // the buffer of the current leaf page, reused for the next page
}

// check verifies every page that is reachable from the current meta page. The freelist comes last, because only the walk
// of the tree shows which pages are in use.
func check(f io.ReaderAt, size int64) error {
	m, err := readMeta(f, size)
	if err != nil {
		return err
	}

	c := &checker{f: f, size: size, meta: m, seen: make([]uint64, m.pages/64+1)}
	if err := c.tree(m.root, nil, nil); err != nil {
		return err
	}
	return c.freelist()
}

func damage(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrDamaged, fmt.Sprintf(format, args...))
}

// page is one page including its overflow pages.
type page struct {
	id    uint64
	flags uint16
	count int
	b     []byte
}

// read marks page id as reached and reads it, reusing buf if that is large enough.
func (c *checker) read(id uint64, buf []byte) (p page, err error) {
	if err := c.reach(id); err != nil {
		return p, err
	}

	pageSize := int64(c.meta.pageSize)
	b := grow(buf, pageSize)
	if err := c.readAt(b, int64(id)*pageSize); err != nil {
		return p, err
	}

	p = page{id: id, flags: native.Uint16(b[8:]), count: int(native.Uint16(b[10:])), b: b}
	if storedID := native.Uint64(b); storedID != id {
		return p, damage("page %d says it is page %d", id, storedID)
	}

	overflow := uint64(native.Uint32(b[12:]))
	for next := id + 1; next <= id+overflow; next++ {
		if err := c.reach(next); err != nil {
			return p, err
		}
	}

	if overflow > 0 {
		p.b = grow(b, pageSize*int64(overflow+1))
		err = c.readAt(p.b[pageSize:], int64(id+1)*pageSize)
	}
	return p, err
}

// grow returns n bytes that begin with those of b.
func grow(b []byte, n int64) []byte {
	if int64(cap(b)) >= n {
		return b[:n]
	}
	return append(make([]byte, 0, n), b...)[:n]
}

func (c *checker) readAt(b []byte, at int64) error {
	_, err := c.f.ReadAt(b, at)
	if errors.Is(err, io.EOF) {
		return damage("byte %d is past the end of the file", at+int64(len(b))-1)
	}
	return err
}

// reach marks a page as used. It fails if the page is outside the file or was reached before.
func (c *checker) reach(id uint64) error {
	if id < 2 || id >= c.meta.pages || int64(id+1)*int64(c.meta.pageSize) > c.size {
		return damage("page %d is outside of the file", id)
	}
	if c.reached(id) {
		return damage("page %d is used twice", id)
	}
	c.seen[id/64] |= 1 << (id % 64)
	return nil
}

func (c *checker) reached(id uint64) bool { return c.seen[id/64]&(1<<(id%64)) != 0 }

// tree checks the subtree at page id, whose keys must be in [low, high). A nil bound is not checked.
//
// The first key must equal low, because bbolt finds a page in its parent by that key. If they differ, a commit leaves
// the freed page in the tree, and a later one panics.
func (c *checker) tree(id uint64, low, high []byte) error {
	p, err := c.read(id, c.leaf)
	if err != nil {
		return err
	}

	switch p.flags {
	case flagBranch:
		// The branch needs its buffer while its children are read, so they must not reuse it.
		c.leaf = nil
		return c.branch(p, low, high)
	case flagLeaf:
		c.leaf = p.b
		buckets, err := leaf(p, low, high)
		if err != nil {
			return err
		}

		// p is not used from here on, so the buckets may reuse its buffer.
		for _, root := range buckets {
			if err := c.tree(root, nil, nil); err != nil {
				return err
			}
		}
		return nil
	}
	return damage("page %d is of kind %#x", id, p.flags)
}

// branch checks that a branch page's keys are in order between low and high, and then checks its subtrees.
func (c *checker) branch(p page, low, high []byte) error {
	if p.count == 0 {
		return damage("page %d is an empty branch", p.id)
	}

	keys := make([][]byte, p.count+1)
	for i := range p.count {
		at := pageHeader + i*element
		if at+element > len(p.b) {
			return damage("page %d has no space for %d elements", p.id, p.count)
		}
		key, _, err := p.content(at, native.Uint32(p.b[at:]), native.Uint32(p.b[at+4:]), 0)
		if err != nil {
			return err
		}
		keys[i] = key
	}
	if err := checkOrder(p.id, keys[:p.count], low, high); err != nil {
		return err
	}

	keys[p.count] = high
	for i := range p.count {
		child := native.Uint64(p.b[pageHeader+i*element+8:])
		if err := c.tree(child, keys[i], keys[i+1]); err != nil {
			return err
		}
	}
	return nil
}

// leaf checks one leaf page and returns the root pages of the buckets in it.
func leaf(p page, low, high []byte) (buckets []uint64, err error) {
	keys := make([][]byte, 0, min(p.count, len(p.b)/element))
	for i := range p.count {
		at := pageHeader + i*element
		if at+element > len(p.b) {
			return nil, damage("page %d has no space for %d elements", p.id, p.count)
		}

		flags := native.Uint32(p.b[at:])
		key, value, err := p.content(at, native.Uint32(p.b[at+4:]), native.Uint32(p.b[at+8:]), native.Uint32(p.b[at+12:]))
		if err != nil {
			return nil, err
		}
		keys = append(keys, key)

		switch {
		case flags > flagBucket:
			return nil, damage("page %d: element %d is of kind %#x", p.id, i, flags)
		case flags == flagBucket:
			found, err := bucket(p.id, value)
			if err != nil {
				return nil, err
			}
			buckets = append(buckets, found...)
		}
	}
	return buckets, checkOrder(p.id, keys, low, high)
}

// bucket returns the root page of the bucket in value. For an inline bucket it checks the inline page, and returns the root
// pages of any buckets nested in it.
func bucket(id uint64, value []byte) ([]uint64, error) {
	if len(value) < bucketHead {
		return nil, damage("page %d: a bucket of %d bytes", id, len(value))
	}
	if root := native.Uint64(value); root != 0 {
		return []uint64{root}, nil
	}

	b := value[bucketHead:]
	if len(b) < pageHeader || native.Uint16(b[8:]) != flagLeaf {
		return nil, damage("page %d: an inline bucket without a page", id)
	}
	return leaf(page{id: id, flags: flagLeaf, count: int(native.Uint16(b[10:])), b: b}, nil, nil)
}

// content returns the key and value of the element at byte at. pos is relative to the element.
func (p page) content(at int, pos, ksize, vsize uint32) (key, value []byte, err error) {
	from := uint64(at) + uint64(pos)
	middle := from + uint64(ksize)
	to := middle + uint64(vsize)
	if from < pageHeader+uint64(p.count)*element || to > uint64(len(p.b)) {
		return nil, nil, damage("page %d: the element at byte %d lies outside of it", p.id, at)
	}
	return p.b[from:middle:middle], p.b[middle:to:to], nil
}

// checkOrder checks that the keys ascend, start at low and stay below high. A nil bound is not checked.
func checkOrder(id uint64, keys [][]byte, low, high []byte) error {
	if len(keys) == 0 && low != nil {
		return damage("page %d is empty, but its parent has a key for it", id)
	}

	for i, key := range keys {
		outOfOrder := i > 0 && bytes.Compare(keys[i-1], key) >= 0
		differsFromParent := i == 0 && low != nil && !bytes.Equal(key, low)
		tooHigh := high != nil && bytes.Compare(key, high) >= 0
		if outOfOrder || differsFromParent || tooHigh {
			return damage("page %d: key %d is out of order or differs from its parent's", id, i)
		}
	}
	return nil
}

// freelist checks the list of free pages, if the file has one: none of them may be in use.
func (c *checker) freelist() error {
	if c.meta.freelist == noFreelist {
		return nil
	}

	p, err := c.read(c.meta.freelist, nil)
	if err != nil {
		return err
	}
	if p.flags != flagFreelist {
		return damage("page %d is of kind %#x, not a list of free pages", p.id, p.flags)
	}

	ids, count := p.b[pageHeader:], uint64(p.count)
	if count == 0xffff {
		// The count is too large for the header, so it is stored as the first element.
		count, ids = native.Uint64(ids), ids[8:]
	}
	if count > uint64(len(ids)/8) {
		return damage("page %d: a list of %d free pages does not fit", p.id, count)
	}

	for i := range count {
		id := native.Uint64(ids[i*8:])
		if id < 2 || id >= c.meta.pages || c.reached(id) {
			return damage("free page %d is in use or outside of the file", id)
		}
		c.seen[id/64] |= 1 << (id % 64)
	}
	return nil
}
