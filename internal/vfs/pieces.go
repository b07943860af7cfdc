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
	directBlock = 4096     // no disk in use has larger blocks
	pieceFrom   = 64 << 10 // smaller writes are left to Sync, to avoid waiting for the disk twice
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
	blocks := w.fit(p)
	n, err := w.around(p[:blocks])
	if err != nil || n == len(p) {
		return n, err
	}
	k, err := w.through(p[n:])
	return n + k, err
}

// fit returns how much of p can go around the page cache.
func (w *PieceWriter) fit(p []byte) int {
	if w.cached || len(p) < pieceFrom || w.off%directBlock != 0 || uintptr(unsafe.Pointer(unsafe.SliceData(p)))%directBlock != 0 {
		return 0
	}
	return len(p) / directBlock * directBlock
}

// around writes p with direct I/O, or writes nothing if that is unsupported.
func (w *PieceWriter) around(p []byte) (int, error) {
	if len(p) == 0 || !w.set(true) {
		return 0, nil
	}
	n, err := w.f.Write(p)
	w.off += int64(n)
	if n == 0 && errors.Is(err, syscall.EINVAL) { // unsupported, although SetDirect succeeded
		w.cached = true
		return 0, nil
	}
	return n, err
}

// through writes p through the page cache and on to the disk.
func (w *PieceWriter) through(p []byte) (int, error) {
	if w.direct && !w.set(false) {
		return 0, errors.New("cannot disable direct I/O")
	}
	n, err := w.f.Write(p)
	if out, ok := w.f.(Writeback); ok && err == nil && len(p) >= pieceFrom {
		err = out.WriteOut(w.off, int64(n))
	}
	w.off += int64(n)
	return n, err
}

// set turns direct writes on or off, and reports whether they are as wanted.
func (w *PieceWriter) set(on bool) bool {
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
