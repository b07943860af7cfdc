package target

import (
	"strings"
	"testing"
	"time"
	"unsafe"

	"github.com/stretchr/testify/require"

	"penstock/emit/sink"
	"penstock/internal/delivery"
)

func batchWith(seqs ...uint64) *sink.Batch {
	b := new(sink.Batch)
	for _, seq := range seqs {
		b.Deliveries = append(b.Deliveries, sink.Delivery{Seq: seq})
	}
	return b
}

func emitterNumber(n int) delivery.EmitterRef {
	return delivery.EmitterRef{ChannelIndex: 1, EmitterIndex: uint64(n)}
}

var accepted = &sink.Result{OK: true, Status: 200}

// These name arguments of Recent.add and Recent.Latest.
const (
	notAReplay = false
	anyEvent   = 0
)

// Recent remembers the latest attempts of each emitter. Asked about one event, it returns only the attempts that contained
// it, with that event's own result. It records this for only the first 1024 sequence numbers of an attempt.
func TestRecentGivesEachEventOfABatchItsOwnResult(t *testing.T) {
	recent := NewRecent(time.Now)
	ref := emitterNumber(1)

	// Events 1 and 3 fail in the first attempt, and succeed in the second.
	partly := &sink.Result{
		Class:    delivery.ClassTransient,
		Reason:   strings.Repeat("x", 999),
		Failures: map[uint64]sink.Failure{1: {}, 3: {}},
	}
	recent.add(ref, batchWith(1, 2, 3), partly, time.Second, notAReplay)
	recent.add(ref, batchWith(1, 3, 5000), accepted, time.Second, notAReplay)

	// classes lists the results of one event, newest first.
	classes := func(seq uint64) (all []delivery.Class) {
		for _, a := range recent.Latest(ref, seq, 10) {
			all = append(all, a.Class)
		}
		return all
	}
	require.Equal(t, []delivery.Class{delivery.ClassNone, delivery.ClassTransient}, classes(3))
	require.Equal(t, []delivery.Class{delivery.ClassNone}, classes(2), "it was delivered at once, and not in the second attempt")
	require.Empty(t, classes(4))
	require.Empty(t, classes(4000), "beyond the bitmap, nothing is claimed")

	require.Len(t, recent.Latest(ref, anyEvent, 10)[1].Reason, reasonKept)
	require.Equal(t, Totals{Attempts: 2, Failed: 1, Took: 2 * time.Second}, recent.Totals(ref))
}

// Recent stores the latest attempts of all emitters in a fixed number of blocks. When those run out, busy emitters lose
// their oldest attempts, and quiet ones lose none.
func TestRecentIsBoundedAndKeepsAQuietEmittersAttempts(t *testing.T) {
	require.LessOrEqual(t, unsafe.Sizeof(record{}), uintptr(136))
	recent := NewRecent(time.Now)
	quiet := emitterNumber(100)
	late := emitterNumber(101)
	send := func(ref delivery.EmitterRef, attempts int) {
		for i := range attempts {
			recent.add(ref, batchWith(uint64(i+1)), accepted, 0, notAReplay)
		}
	}
	requireBounded := func() {
		blocks := 0
		for _, l := range recent.logs {
			blocks += len(l.blocks)
		}
		require.Equal(t, blocks, recent.blocks)
		require.LessOrEqual(t, blocks, blocksPerNode)
	}

	// Eight busy emitters overflow the node's space between the attempts of two quiet ones.
	send(quiet, 50)
	for busy := range 8 {
		send(emitterNumber(busy), 20_000)
	}
	send(late, 50)

	requireBounded()
	require.Len(t, recent.Latest(quiet, anyEvent, 100), 50)
	require.Len(t, recent.Latest(late, anyEvent, 100), 50, "it gets space although the node has none left")

	// A busy emitter has lost its oldest attempt, and kept its newest.
	require.Empty(t, recent.Latest(emitterNumber(0), 1, 1))
	require.Len(t, recent.Latest(emitterNumber(0), 20_000, 1), 1)

	// The bound also holds with more emitters than blocks.
	for n := range blocksPerNode + 100 {
		send(emitterNumber(1000+n), 1)
	}
	requireBounded()

	recent.Retain(func(delivery.EmitterRef) bool { return false })
	require.Empty(t, recent.logs)
	requireBounded()
}

func BenchmarkRecentAdd(b *testing.B) {
	recent := NewRecent(time.Now)
	batch := batchWith(1)
	b.ReportAllocs()
	for b.Loop() {
		recent.add(emitterNumber(1), batch, accepted, time.Millisecond, notAReplay)
	}
}
