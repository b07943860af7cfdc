package event

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"
)

// compressedSlack is how much longer than the limit a compressed body may be. It stops streams that
// decompress to nothing forever (empty gzip members, skippable zstd frames).
const compressedSlack = 64 << 10

// firstBuffer caps the initial buffer regardless of Content-Length. The buffer grows only as data arrives, so
// a slow client cannot hold much more memory than it has sent.
const firstBuffer = 8 << 10

// growthFactor is how many times larger a buffer becomes when it is full.
const growthFactor = 4

// maxHint caps the initial buffer for a decompressed body.
const maxHint = 512 << 10

// maxWindow bounds the memory of a zstd decoder. RFC 8878 asks decoders to support 8 MiB.
const maxWindow = 8 << 20

// Allocator can be implemented by a request body to account for memory and to reuse it.
type Allocator interface {
	// Grow returns a copy of b with the capacity size. b is nil for a new buffer. Otherwise it is the last result, which
	// the caller no longer uses. An error stops parsing.
	Grow(b []byte, size int) ([]byte, error)
}

// Reserver can be implemented by a request body to count the memory of many short events, which is far more than the size
// of the body. Each parse calls Reserve at most once, before it allocates about n bytes for them. An error stops parsing.
type Reserver interface{ Reserve(n int) error }

type growFunc func(b []byte, size int) ([]byte, error)

func growOf(body io.Reader) growFunc {
	if a, ok := body.(Allocator); ok {
		return a.Grow
	}
	return func(b []byte, size int) ([]byte, error) { return append(make([]byte, 0, size), b...), nil }
}

// Worker can be implemented by a request body to limit CPU use. ParseHTTP calls Work before it decompresses
// or parses n bytes, and before it allocates for that. Work may block. An error stops parsing.
// During the work it also calls Work(0), so that the Worker can let others run. That call must not fail.
type Worker interface{ Work(n int) error }

func workOf(body io.Reader) func(n int) error {
	if w, ok := body.(Worker); ok {
		return w.Work
	}
	return func(int) error { return nil }
}

// readBody reads and decompresses a body. It stops one byte past limit, which defeats decompression bombs. It
// decompresses only after the upload is complete, so slow clients do not hold a decoder.
func readBody(h http.Header, body io.Reader, limit int, what string) ([]byte, error) {
	encoding, rejected := contentEncoding(h)
	if rejected != nil {
		return nil, rejected
	}

	errTooLarge := overLimit(what, limit, encoding)
	wireLimit := limit
	if encoding != "" {
		wireLimit += compressedSlack - 1 // read goes one byte past the limit
	}

	hint := 0
	if n, err := strconv.ParseInt(h.Get("Content-Length"), 10, 64); err == nil && n > 0 {
		if encoding == "" && n > int64(limit) {
			return nil, errTooLarge()
		}
		hint = int(min(n, int64(wireLimit)))
	}

	grow := growOf(body)
	b, err := bodyBuffer{limit: wireLimit, hint: hint, first: firstBuffer, grow: grow}.read(body)
	var tooLong *http.MaxBytesError
	switch {
	case errors.As(err, &tooLong), errors.Is(err, errLimit):
		return nil, errTooLarge()
	case err != nil: // the connection, not the content
		return nil, fmt.Errorf("read body: %w", err)
	case encoding == "":
		return b, nil
	}
	return inflate(encoding, b, limit, errTooLarge, grow, workOf(body))
}

// ReadRaw reads a body of at most lim.BodyBytes, without decompressing it. Errors are as for ParseHTTP.
func ReadRaw(body io.Reader, lim Limits) ([]byte, error) {
	return readBody(nil, body, lim.WithDefaults().BodyBytes, "body")
}

// Decompress undoes the Content-Encoding of wire, which ReadRaw has read from body. It returns wire itself if there is
// no encoding. Errors are as for ParseHTTP.
func Decompress(h http.Header, wire []byte, body io.Reader, lim Limits) ([]byte, error) {
	encoding, rejected := contentEncoding(h)
	if rejected != nil {
		return nil, rejected
	}
	if encoding == "" {
		return wire, nil
	}

	limit := lim.WithDefaults().BodyBytes
	grow := growOf(body)
	work := workOf(body)

	// Requesting work for the whole limit is expensive while the signature is still unverified, so first try with the size
	// that the stream states.
	if size := statedSize(encoding, wire); smallBody < size && size < limit {
		if plain, err := inflate(encoding, wire, size, func() error { return errLimit }, grow, work); !errors.Is(err, errLimit) {
			return plain, err
		}
	}
	return inflate(encoding, wire, limit, overLimit("body", limit, encoding), grow, work)
}

// statedSize returns the size that the end of a gzip stream states, which may be wrong. The stream's own size is the
// minimum, because all of it must be read. It returns 0 for zstd, whose window costs more than a small content.
func statedSize(encoding string, wire []byte) int {
	if encoding != "gzip" || len(wire) < 4 {
		return 0
	}
	return max(len(wire), int(binary.LittleEndian.Uint32(wire[len(wire)-4:])))
}

func overLimit(what string, limit int, encoding string) func() error {
	return func() error {
		if encoding == "" {
			return tooLarge(limit, "the %s is larger than the limit of %d bytes", what, limit)
		}
		return tooLarge(limit, "the %s is larger than the limit of %d bytes after decompression", what, limit)
	}
}

// smallBody limits the output and the window of the first, cheap attempt to decompress.
const smallBody = 16 << 10

// inflate decompresses a body of unknown size. It tries smallBody first, to avoid requesting work for limit.
func inflate(encoding string, wire []byte, limit int, over func() error, grow growFunc, work func(int) error) ([]byte, error) {
	if len(wire) <= smallBody {
		if err := work(smallBody); err != nil {
			return nil, err
		}
		if b, err := inflateTo(encoding, wire, min(limit, smallBody), smallBody, over, grow, work); err == nil {
			return b, nil
		}
	}

	if err := work(limit); err != nil {
		return nil, err
	}
	return inflateTo(encoding, wire, limit, maxWindow, over, grow, work)
}

func inflateTo(encoding string, wire []byte, limit, window int, over func() error, grow growFunc, work func(int) error) ([]byte, error) {
	var noSpace error
	in, done, err := decoder(encoding, bytes.NewReader(wire), window)
	if err == nil {
		var b []byte
		b, err = bodyBuffer{
			limit: limit,
			hint:  4 * len(wire),
			first: maxHint,
			grow: func(b []byte, size int) ([]byte, error) {
				b, noSpace = grow(b, size)
				return b, noSpace
			},
		}.read(inParts{in, work})
		done()
		if err == nil {
			return b, nil
		}
	}

	switch {
	case errors.Is(err, errLimit):
		return nil, over()
	case noSpace != nil:
		return nil, noSpace
	case errors.Is(err, zstd.ErrWindowSizeExceeded):
		return nil, tooLarge(maxWindow, "the zstd window is larger than the limit of %d bytes", maxWindow)
	}
	return nil, reject(BadEvent, "", "the body is not a valid %s stream: %v", encoding, err)
}

// workPart is the number of bytes between two calls of Work(0).
const workPart = 128 << 10

// pauses makes a parser yield regularly, because it would otherwise occupy its core for several milliseconds.
type pauses struct {
	work  func(int) error
	bytes int // since the last pause
}

// after counts n parsed bytes.
func (p *pauses) after(n int) {
	p.bytes += n
	if p.bytes >= workPart {
		p.bytes = 0
		_ = p.work(0)
	}
}

// inParts makes a decoder yield regularly, because it would otherwise fill megabytes in one call.
type inParts struct {
	decoder io.Reader
	work    func(int) error
}

// Read implements io.Reader.
func (r inParts) Read(p []byte) (int, error) {
	if len(p) > workPart {
		p = p[:workPart]
		_ = r.work(0)
	}
	return r.decoder.Read(p)
}

// contentEncoding returns "gzip", "zstd" or "" for none. Several encodings are not unwrapped.
func contentEncoding(h http.Header) (string, *Error) {
	raw := strings.ToLower(strings.TrimSpace(strings.Join(h["Content-Encoding"], ",")))
	switch raw {
	case "", "identity":
		return "", nil
	case "gzip", "x-gzip":
		return "gzip", nil
	case "zstd":
		return "zstd", nil
	}
	return "", reject(UnsupportedEncoding, "Content-Encoding", "%q is not supported; send gzip, zstd or identity, one of them", shown(raw))
}

var errLimit = errors.New("limit exceeded")

// bodyBuffer holds the parameters for reading a stream into memory.
type bodyBuffer struct {
	limit int // maximum size in bytes
	hint  int // expected size
	first int // maximum initial allocation
	grow  growFunc
}

// read reads to EOF, which also verifies a stream's trailer. It returns errLimit one byte past limit.
func (g bodyBuffer) read(r io.Reader) ([]byte, error) {
	size := min(max(g.hint, 511), g.limit, g.first) + 1
	b, err := g.grow(nil, size)
	if err != nil {
		return nil, err
	}

	for {
		n, err := r.Read(b[len(b):min(cap(b), g.limit+1)])
		b = b[:len(b)+n]
		if len(b) > g.limit {
			return nil, errLimit
		}
		if err == io.EOF {
			return b, nil
		}
		if err != nil {
			return nil, err
		}

		if len(b) == size {
			next := min(growthFactor*size, g.limit+1)
			if g.hint >= size {
				next = min(next, g.hint+1)
			}
			if b, err = g.grow(b, next); err != nil {
				return nil, err
			}
			size = next
		}
	}
}

// Decoders are pooled: each holds its window and tables.
var (
	gzipPool  sync.Pool
	zstdPools = map[int]*sync.Pool{smallBody: new(sync.Pool), maxWindow: new(sync.Pool)} // by window
)

// decoder returns a pooled decompressor for src. The caller must call done when it has finished reading.
func decoder(encoding string, src io.Reader, window int) (r io.Reader, done func(), err error) {
	switch encoding {
	case "gzip":
		z, ok := gzipPool.Get().(*gzip.Reader)
		if !ok {
			z = new(gzip.Reader)
		}
		if err := z.Reset(src); err != nil {
			return nil, nil, err
		}
		return z, func() { gzipPool.Put(z) }, nil
	case "zstd":
		pool := zstdPools[window]
		z, ok := pool.Get().(*zstd.Decoder)
		if !ok {
			// With a concurrency of 1 the decoder starts no goroutines, so nothing leaks when the pool drops it.
			z, err = zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderLowmem(true),
				zstd.WithDecoderMaxMemory(uint64(window)), zstd.WithDecoderMaxWindow(uint64(window)))
			if err != nil {
				return nil, nil, err
			}
		}
		if err := z.Reset(src); err != nil {
			return nil, nil, err
		}
		return z, func() { _ = z.Reset(nil); pool.Put(z) }, nil
	}
	return src, func() {}, nil
}
