//lint:file-ignore SA1019 S2 is the stored format, and nodes of earlier releases cannot read its successor, MinLZ

package event

import (
	"errors"
	"fmt"
	"sync"

	"github.com/klauspost/compress/s2"
)

// Payloads are compressed with S2, because compression dominated the ingest profile. On webhook batches S2
// needs 1/7 of the CPU of zstd's fastest level, and 1/3 to decompress. Its output is a third to a half larger.

// compressFrom is the size from which compression is tried at all. A smaller payload fits into one block of
// the log anyway.
const compressFrom = 4096

// Incompressible payloads are detected by sampling, because compressing them wasted 2.5% of ingest CPU.
const (
	sampledFrom = 32 << 10
	sampleBytes = 4 << 10
)

// compress compresses payload into scratch. It returns payload itself unless that saves at least 1/16.
func compress(scratch *buffer, payload []byte) (stored []byte, compressed bool) {
	if len(payload) < compressFrom {
		return payload, false
	}

	if n := s2.MaxEncodedLen(len(payload)); cap(scratch.b) < n {
		scratch.b = make([]byte, n)
	}

	space := scratch.b[:cap(scratch.b)]
	if len(payload) >= sampledFrom && dense(space, payload) {
		return payload, false
	}

	out := s2.Encode(space, payload)
	if !worth(len(out), len(payload)) {
		return payload, false
	}
	return out, true
}

func worth(stored, payload int) bool { return stored <= payload-payload/16 }

// dense reports whether samples from the start, middle and end of payload are all incompressible. It misses
// repetitions that are further apart than one sample.
func dense(space, payload []byte) bool {
	for _, at := range []int{0, (len(payload) - sampleBytes) / 2, len(payload) - sampleBytes} {
		if worth(len(s2.Encode(space, payload[at:at+sampleBytes])), sampleBytes) {
			return false
		}
	}
	return true
}

var errSize = errors.New("the payload size does not match its header")

// decompress undoes compress. It never allocates more than raw, which the caller has bounded.
func decompress(b []byte, raw int) ([]byte, error) {
	n, err := s2.DecodedLen(b)
	if err != nil {
		return nil, fmt.Errorf("payload: %w", err)
	}
	if n != raw {
		return nil, errSize
	}

	out, err := s2.Decode(make([]byte, raw), b)
	if err != nil {
		return nil, fmt.Errorf("payload: %w", err)
	}
	return out, nil
}

// buffers pools scratch space for encoding. A buffer must not outlive the call that took it.
var buffers = sync.Pool{New: func() any { return new(buffer) }}

type buffer struct{ b []byte }

// getBuffer returns an empty buffer with space for n bytes.
func getBuffer(n int) *buffer {
	x := buffers.Get().(*buffer)
	if cap(x.b) < n {
		x.b = make([]byte, 0, n)
	}
	x.b = x.b[:0]
	return x
}

// putBuffer returns a buffer to the pool, unless it is unusually large.
func putBuffer(x *buffer) {
	if cap(x.b) <= 4*DefaultBodyBytes {
		buffers.Put(x)
	}
}
