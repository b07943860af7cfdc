package archive

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
	"slices"

	"penstock/internal/formats"
)

// Reader reads one backup: first the state with Read, then the log with Entries. It is not safe for concurrent use.
type Reader struct {
	Header Header

	in     *bufio.Reader
	sum    hash.Hash
	offset int64
	err    error // the first failure of Read

	// The current frame.
	start   int64
	kind    byte
	payload []byte
}

// NewReader reads the header of a backup. It returns formats.ErrOtherVersion for one of another version.
func NewReader(in io.Reader) (*Reader, error) {
	r := &Reader{in: bufio.NewReader(in), sum: sha256.New()}
	preamble, err := r.take(nil, len(magic)+4)
	if err != nil {
		return nil, err
	}
	if string(preamble[:len(magic)]) != magic {
		return nil, r.damaged("it does not start with %q; is it compressed or encrypted?", magic)
	}

	if err := formats.Check("the backup", binary.LittleEndian.Uint32(preamble[len(magic):]), version); err != nil {
		return nil, err
	}
	r.sum.Write(preamble)

	if err := r.expect(kindHeader); err != nil {
		return nil, err
	}
	if err = json.Unmarshal(r.payload, &r.Header); err == nil {
		err = r.Header.validate()
	}
	if err != nil {
		return nil, r.damaged("header: %v", err)
	}

	if err := r.expect(kindState); err != nil {
		return nil, err
	}
	return r, nil
}

// Size returns the number of bytes read so far.
func (r *Reader) Size() int64 { return r.offset }

// Read reads the state.
func (r *Reader) Read(p []byte) (int, error) {
	for r.err == nil && r.kind == kindState && len(r.payload) == 0 {
		r.err = r.next()
	}
	if r.err != nil {
		return 0, r.err
	}
	if r.kind != kindState {
		return 0, io.EOF
	}

	n := copy(p, r.payload)
	r.payload = r.payload[n:]
	return n, nil
}

// Entries skips the rest of the state and calls each for every entry, which each may keep. The backup is known to
// be complete only when Entries returns nil.
func (r *Reader) Entries(each func(Entry) error) error {
	if _, err := io.Copy(io.Discard, r); err != nil {
		return err
	}

	last := Entry{Index: r.Header.Base, Term: r.Header.BaseTerm}
	for last.Index < r.Header.Index {
		var err error
		if last, err = r.entryAfter(last); err != nil {
			return err
		}
		if err := each(last); err != nil {
			return err
		}
		if err := r.next(); err != nil {
			return err
		}
	}

	if last.Term != r.Header.Term {
		return r.damaged("the log ends with term %d, want %d", last.Term, r.Header.Term)
	}
	return r.checkEnd()
}

func (r *Reader) entryAfter(last Entry) (Entry, error) {
	p := r.payload
	if r.kind != kindEntry || len(p) < entryHead || p[16] > 1 {
		return Entry{}, r.damaged("entry %d is missing", last.Index+1)
	}

	e := Entry{
		Index:   binary.LittleEndian.Uint64(p),
		Term:    binary.LittleEndian.Uint64(p[8:]),
		Command: p[16] == 1,
		Data:    p[entryHead:],
	}
	if e.Index != last.Index+1 || e.Term < last.Term {
		return Entry{}, r.damaged("entry %d (term %d) follows entry %d (term %d)", e.Index, e.Term, last.Index, last.Term)
	}
	return e, nil
}

func (r *Reader) checkEnd() error {
	if r.kind != kindEnd || !bytes.Equal(r.payload, r.sum.Sum(nil)) {
		return r.damaged("the SHA-256 does not match")
	}

	_, err := r.in.ReadByte()
	switch {
	case err == nil:
		return r.damaged("data follows the last frame")
	case !errors.Is(err, io.EOF):
		return fmt.Errorf("read the backup: %w", err)
	}
	return nil
}

func (r *Reader) expect(kind byte) error {
	if err := r.next(); err != nil || r.kind == kind {
		return err
	}
	return r.damaged("frame of kind %q, want %q", r.kind, kind)
}

// next reads and checks the next frame.
func (r *Reader) next() error {
	r.start = r.offset
	frame, err := r.take(nil, frameHead)
	if err != nil {
		return err
	}

	length := binary.LittleEndian.Uint32(frame[1:])
	if length > maxPayload {
		return r.damaged("frame of %d bytes, want at most %d", length, maxPayload)
	}
	if frame, err = r.take(frame, int(length)+4); err != nil {
		return err
	}

	end := len(frame) - 4
	if crc32.Checksum(frame[:end], castagnoli) != binary.LittleEndian.Uint32(frame[end:]) {
		return r.damaged("the checksum of a frame does not match")
	}

	r.kind = frame[0]
	r.payload = frame[frameHead:end]
	if r.kind != kindEnd {
		r.sum.Write(frame)
	}
	return nil
}

// take appends n bytes of input to b. It grows b as data arrives, because n may be damaged.
func (r *Reader) take(b []byte, n int) ([]byte, error) {
	for n > 0 {
		step := min(n, 1<<20)
		b = slices.Grow(b, step)
		got, err := io.ReadFull(r.in, b[len(b):len(b)+step])
		b = b[:len(b)+got]
		n -= got
		r.offset += int64(got)
		if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			return nil, fmt.Errorf("%w: it is cut off after %d bytes", ErrDamaged, r.offset)
		}
		if err != nil {
			return nil, fmt.Errorf("read the backup: %w", err)
		}
	}
	return b, nil
}

func (r *Reader) damaged(format string, v ...any) error {
	return fmt.Errorf("%w at byte %d: %s", ErrDamaged, r.start, fmt.Sprintf(format, v...))
}
