package dlq

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"
)

func (v *Volume) records(name string, size int64, fn func(Record) error) error {
	return v.eachLine(name, size, func(at span, line []byte, whole bool) error {
		err := errors.New("line is too long or torn")
		var r Record
		if line != nil && whole {
			r, err = ParseLine(line)
		}
		if errors.Is(err, ErrTooNew) {
			return err
		}
		if err != nil {
			v.log.Error("damaged line in dead-letter file skipped", "file", name, "byte", at.from, "error", err)
			return nil
		}
		return fn(r)
	})
}

// eachLine calls fn for each line of the first size bytes of a file, all of it when size is negative. line
// holds its newline, and is nil when the line is longer than MaxLineBytes; whole is false for a last line
// without a newline. line is reused.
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
		r    = bufio.NewReaderSize(src, 64<<10)
		buf  []byte
		at   span
		long bool
	)
	for {
		chunk, rerr := r.ReadSlice('\n')
		at.to += int64(len(chunk))
		if long = long || len(buf)+len(chunk) > v.cfg.MaxLineBytes; !long {
			buf = append(buf, chunk...)
		}
		if errors.Is(rerr, bufio.ErrBufferFull) {
			continue
		}
		if rerr != nil && !errors.Is(rerr, io.EOF) {
			return fmt.Errorf("read %s: %w", name, rerr)
		}
		if at.to > at.from {
			line := buf
			if long {
				line = nil
			}
			if err := fn(at, line, bytes.HasSuffix(chunk, []byte{'\n'})); err != nil {
				return err
			}
		}
		if rerr != nil {
			return nil
		}
		buf = buf[:0]
		long = false
		at.from = at.to
	}
}
