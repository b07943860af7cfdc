package wire

import (
	"math/bits"
	"sync"

	"google.golang.org/grpc/mem"
)

// Buffers lends memory for frames and batches. Unlike gRPC's own pool, it does not clear a buffer, so the borrower must
// overwrite every byte that it passes on.
var Buffers mem.BufferPool = new(pool)

// pool has the buffers with a capacity of 1<<i bytes at index i, up to 16 MiB. The garbage collector takes idle ones.
type pool [25]sync.Pool

func tierOf(length int) int { return bits.Len(uint(max(length, 1) - 1)) }

func (p *pool) Get(length int) *[]byte {
	tier := tierOf(length)
	if tier >= len(p) {
		return new(make([]byte, length))
	}

	if b, ok := p[tier].Get().(*[]byte); ok {
		*b = (*b)[:length]
		return b
	}
	return new(make([]byte, length, 1<<tier))
}

func (p *pool) Put(b *[]byte) {
	if tier := tierOf(cap(*b)); tier < len(p) && cap(*b) == 1<<tier {
		p[tier].Put(b)
	}
}
