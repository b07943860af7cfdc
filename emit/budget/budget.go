// Package budget shares a fixed amount of memory among the emitters of a node. All amounts are in bytes.
//
// A [Budget] has a pool for each use of memory, because the uses differ in how soon they end. Batches that wait for days
// must not take the memory that an attempt needs for a moment. Each emitter has an [Account] in each [Pool], and the
// accounts share the pool by the rule of package fairshare.
//
// The package only counts. Package emit decides what to drop or to put off when a pool is short.
package budget

import "github.com/prometheus/client_golang/prometheus"

// DefaultBytes is the default size of the Budget on a node with ample memory.
const DefaultBytes = 512 << 20

// Budget is the memory of all emitters of a node. It is safe for concurrent use.
type Budget struct {
	// Tracked is for what emitters know about unresolved batches, without their payloads.
	Tracked *Pool
	// Histories is for the failed attempts that a dead letter would list.
	Histories *Pool
	// Cached is for the payloads of batches that wait. They can be read again from the log.
	Cached *Pool
	// Attempts is for running attempts, with their payloads. Destinations that are known to hang use Hanging instead, so
	// that they can delay only each other.
	Attempts, Hanging *Pool
	// Reads is for batches that are being read from the log.
	Reads *Reads
}

// New returns an unused Budget of the given size.
func New(bytes int) *Budget {
	sixteenth := bytes / 16
	return &Budget{
		Tracked:   NewPool(7 * sixteenth),
		Histories: NewPool(sixteenth),
		Cached:    NewPool(2 * sixteenth),
		Attempts:  NewPool(3 * sixteenth),
		Hanging:   NewPool(2 * sixteenth),
		Reads:     NewReads(sixteenth),
	}
}

// Used returns the memory that the emitters hold in all pools, except for their running reads.
func (b *Budget) Used() int {
	return b.Tracked.Used() + b.Histories.Used() + b.Cached.Used() + b.Attempts.Used() + b.Hanging.Used()
}

// Gauge returns a metric for Used.
func (b *Budget) Gauge() prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "penstock_emit_memory_bytes",
		Help: "Memory that this node's emitters hold of limits.delivery_memory.",
	}, func() float64 { return float64(b.Used()) })
}
