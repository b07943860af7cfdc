package dlq

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"
)

// eachLine calls fn for each line in the first size bytes of a file, or in the whole file if size is negative. The line
// includes its newline and is only valid during the call. It is nil if it exceeds MaxLineBytes. whole is false for a last
// line without a newline.
func (v *Volume) eachLine(name string, size int64, fn func(at span, line []byte, whole bool) error) (err error) {
	f, err := v.fs.Open(v.path(name))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	return v.eachLineIn(f, name, size, fn)
}

// eachLineIn is eachLine for an open file. It may be called repeatedly.
func (v *Volume) eachLineIn(f io.ReaderAt, name string, size int64, fn func(at span, line []byte, whole bool) error) error {
	if size < 0 {
		size = math.MaxInt64
	}
	src := io.NewSectionReader(f, 0, size)
	var (
		r       = bufio.NewReaderSize(src, 64<<10)
		buf     []byte
		at      span
		tooLong bool
	)

	for {
		chunk, readErr := r.ReadSlice('\n')
		at.to += int64(len(chunk))
		tooLong = tooLong || len(buf)+len(chunk) > v.cfg.MaxLineBytes
		if !tooLong {
			buf = append(buf, chunk...)
		}

		if errors.Is(readErr, bufio.ErrBufferFull) {
			continue
		}
		if readErr != nil && !errors.Is(readErr, io.EOF) {
			return fmt.Errorf("read %s: %w", name, readErr)
		}

		if at.to > at.from {
			line := buf
			if tooLong {
				line = nil
			}
			if err := fn(at, line, bytes.HasSuffix(chunk, []byte{'\n'})); err != nil {
				return err
			}
		}
		if readErr != nil {
			return nil
		}

		buf = buf[:0]
		tooLong = false
		at.from = at.to
	}
}
