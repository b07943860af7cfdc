package vfs

import (
	"errors"
	"syscall"
	"unsafe"
)

// Direct is implemented by files that can bypass the page cache, for data that is not read again soon.
// Allocating a cache page was measured at seven times the CPU cost of a direct write.
type Direct interface {
	// SetDirect enables or disables direct I/O. While it is enabled, the address, length and offset of each
	// write must be block-aligned. After an error the mode is unchanged.
	SetDirect(on bool) error
}

const (
	directBlock   = 4096     // no disk in use has larger blocks
	minPieceBytes = 64 << 10 // smaller writes are left to Sync, to avoid waiting for the disk twice
)

// PieceWriter writes a new file sequentially, and sends each piece to the disk before the next. Otherwise the
// final Sync would write everything at once and delay the log's fsyncs. Only that Sync makes it durable.
//
// Block-aligned pieces, such as those from a suitably sized bufio.Writer, bypass the page cache if possible.
type PieceWriter struct {
	f      File
	off    int64
	direct bool // direct I/O is enabled
	cached bool // direct I/O is unsupported
}

// NewPieceWriter returns a writer for the empty file f.
func NewPieceWriter(f File) *PieceWriter { return &PieceWriter{f: f} }

// Write implements io.Writer.
func (w *PieceWriter) Write(p []byte) (int, error) {
	blocks := w.directBytes(p)
	n, err := w.writeDirect(p[:blocks])
	if err != nil || n == len(p) {
		return n, err
	}

	k, err := w.writeCached(p[n:])
	return n + k, err
}

// directBytes returns how much of p can bypass the page cache.
func (w *PieceWriter) directBytes(p []byte) int {
	aligned := w.off%directBlock == 0 && uintptr(unsafe.Pointer(unsafe.SliceData(p)))%directBlock == 0
	if w.cached || len(p) < minPieceBytes || !aligned {
		return 0
	}
	return len(p) / directBlock * directBlock
}

// writeDirect writes p with direct I/O, or writes nothing if that is unsupported.
func (w *PieceWriter) writeDirect(p []byte) (int, error) {
	if len(p) == 0 || !w.setDirect(true) {
		return 0, nil
	}

	n, err := w.f.Write(p)
	w.off += int64(n)
	if n == 0 && errors.Is(err, syscall.EINVAL) {
		// Direct I/O is unsupported, even though SetDirect succeeded.
		w.cached = true
		return 0, nil
	}
	return n, err
}

// writeCached writes p through the page cache and on to the disk.
func (w *PieceWriter) writeCached(p []byte) (int, error) {
	if w.direct && !w.setDirect(false) {
		return 0, errors.New("cannot disable direct I/O")
	}

	n, err := w.f.Write(p)
	if out, ok := w.f.(Writeback); ok && err == nil && len(p) >= minPieceBytes {
		err = out.WriteOut(w.off, int64(n))
	}
	w.off += int64(n)
	return n, err
}

// setDirect turns direct I/O on or off, and reports whether it succeeded.
func (w *PieceWriter) setDirect(on bool) bool {
	if w.direct == on {
		return true
	}

	f, ok := w.f.(Direct)
	if !ok || f.SetDirect(on) != nil {
		w.cached = true
		return false
	}
	w.direct = on
	return true
}
