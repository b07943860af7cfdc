package ingest

import "sync"

// The buffers of request bodies are pooled, because they would otherwise be the largest part of the memory that ingest
// allocates. The size classes are narrow, so that a buffer is hardly larger than its reservation.
const (
	bodyClassBytes = 4 << 10
	// Buffers above largeBody are rare. Their classes are wider, because narrow ones would hardly be used twice.
	largeBody       = 1 << 20
	largeClassBytes = 128 << 10
	maxPooledBody   = 4<<20 + largeClassBytes
)

var bodyPools [maxPooledBody/bodyClassBytes + 1]sync.Pool // of *[]byte

// bodyClass returns the index of the pool for size. Its buffers have that many times bodyClassBytes.
func bodyClass(size int) int {
	width := bodyClassBytes
	if size > largeBody {
		width = largeClassBytes
	}
	return (size + width - 1) / width * width / bodyClassBytes
}

// pooledBody owns one buffer. The zero value has none.
type pooledBody struct{ buffer *[]byte }

// grow returns a copy of b with the capacity size. b is nil or the last result, and must not be used afterwards. If b is
// nil, the last result stays valid and is left to the garbage collector.
func (p *pooledBody) grow(b []byte, size int) []byte {
	old := *p
	if b != nil {
		defer old.release()
	}

	if size < bodyClassBytes || size > maxPooledBody {
		p.buffer = nil
		return append(make([]byte, 0, size), b...)
	}

	class := bodyClass(size)
	p.buffer, _ = bodyPools[class].Get().(*[]byte)
	if p.buffer == nil {
		p.buffer = new(make([]byte, class*bodyClassBytes))
	}
	return append((*p.buffer)[:0:size], b...)
}

// release lets another request overwrite the last result of grow.
func (p *pooledBody) release() {
	if p.buffer != nil {
		bodyPools[len(*p.buffer)/bodyClassBytes].Put(p.buffer)
		p.buffer = nil
	}
}
