package wal

import (
	"errors"
	"io"
	"sync"
	"syscall"

	"penstock/internal/vfs"
)

// readBuffers holds the raw blocks for reads. They never leave the package, because payloads are copied out.
var readBuffers bufferPool

// maxPooled leaves space for the entry of a request or a source batch of 1 MiB, with its overhead.
const maxPooled = 2 << 20

type bufferPool struct{ pool sync.Pool }

type buffer struct{ b []byte }

func (p *bufferPool) get(blocks int) *buffer {
	n := blocks * blockSize
	if v, ok := p.pool.Get().(*buffer); ok && cap(v.b) >= n {
		v.b = v.b[:n]
		return v
	}

	// Leave some headroom, because the next entry may be a little larger.
	return &buffer{b: make([]byte, n, max(n+n/8, 16*blockSize))}
}

func (p *bufferPool) put(b *buffer) {
	if cap(b.b) <= maxPooled {
		p.pool.Put(b)
	}
}

func isEOF(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}

// unreadable replaces a block after a read error. No write produces such a sector: its generation is zero, but the
// rest of its tag is not.
var unreadable = func() (b [blockSize]byte) {
	for s := range sectorsPerBlock {
		b[s*sectorSize+sectorData+4] = 1
	}
	return b
}()

// readAround is ReadAt for whole blocks, but continues past unreadable ones. A disk or file system with checksums
// reports a flipped bit as an I/O error. This must count as damage too, so the entries can be identified and
// repaired.
func readAround(f vfs.File, b []byte, off int64) (int, error) {
	n, err := f.ReadAt(b, off)
	if !errors.Is(err, syscall.EIO) {
		return n, err
	}

	for at := 0; at < len(b); at += blockSize {
		block := b[at : at+blockSize]
		n, err := f.ReadAt(block, off+int64(at))
		if errors.Is(err, syscall.EIO) {
			copy(block, unreadable[:])
		} else if n < blockSize {
			return at + n, err
		}
	}

	return len(b), nil
}
