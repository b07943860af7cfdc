package wire

import (
	"sync"

	"google.golang.org/grpc/mem"

	"penstock/plugin/pluginv1"
)

// Loan makes the Codec decode a batch into pooled memory, which avoids the page faults of fresh allocations.
type Loan struct {
	Batch *pluginv1.SinkBatch

	bytes *[]byte
	slabs []*slab
}

// slab is a block of memory for deliveries. Slabs are zeroed before they return to the pool.
type slab [64]slot

type slot struct {
	delivery pluginv1.Delivery
	event    pluginv1.Event
}

var slabs = sync.Pool{New: func() any { return new(slab) }}

func (l *Loan) decode(data mem.BufferSlice) error {
	l.bytes = Buffers.Get(data.Len())
	data.CopyTo(*l.bytes)

	var d decoder
	l.slabs = d.sinkBatch(*l.bytes, l.Batch)
	return d.err
}

// Return gives the memory of a decoded batch back. Only its strings stay valid.
func (l *Loan) Return() {
	Buffers.Put(l.bytes)
	for _, s := range l.slabs {
		clear(s[:])
		slabs.Put(s)
	}
}
