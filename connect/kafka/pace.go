package kafka

import (
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// These bound the size of one transaction. A larger event gets a transaction of its own.
const (
	minPartBytes = 4 << 10
	maxPartBytes = 2 << 20
)

// pace sizes transactions, so that they end in time under a quota or on a slow link.
type pace struct {
	bytes int
	took  time.Duration // the last transaction that committed
}

// committed adjusts the size limit after a successful transaction, depending on how much of its time budget it used.
func (p *pace) committed(size int, took, budget time.Duration) {
	p.took = took
	switch {
	case took > budget/2:
		p.bytes = max(min(p.bytes, size/2), minPartBytes)
	case took < budget/8:
		p.bytes = min(max(p.bytes, 2*size), maxPartBytes)
	}
}

// shrink lowers the size limit after a transaction has timed out. It reports whether the next transaction will be smaller.
func (p *pace) shrink(size int) bool {
	p.bytes = max(size/4, minPartBytes)
	return p.bytes < size
}

// nextPart returns the number and the size of the items for the next transaction. An item above the topic's limit goes
// alone, because Kafka will probably reject it, and would fail the others with it.
func nextPart(items []item, partBytes, topicLimit int) (n, size int) {
	for _, it := range items {
		own := sizeOf(it.record)
		alone := batchOverhead+own > topicLimit
		if n > 0 && (alone || size+own > partBytes) {
			break
		}

		n++
		size += own
		if alone {
			break
		}
	}
	return n, size
}

// sizeOf returns an upper bound for the bytes of a record in a batch, before compression.
func sizeOf(r *kgo.Record) int {
	size := 36 + len(r.Key) + len(r.Value)
	for _, h := range r.Headers {
		size += 10 + len(h.Key) + len(h.Value)
	}
	return size
}
