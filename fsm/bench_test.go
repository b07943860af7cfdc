package fsm

import (
	"encoding/binary"
	"fmt"
	"testing"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// BenchmarkApply applies one request of 100 events, each with a new producer id. The channel has one emitter of single
// events and one of files. The first emitter reports every 10 requests.
func BenchmarkApply(b *testing.B) {
	r := newHarness(b)
	c := channelOf("c", singlesEmitter("single"), fileEmitter("file", 10_000, 8<<20, spec.Duration(second)))
	c.Dedup.Window = spec.Duration(600 * second)
	info := r.putChannel(c)
	e := r.assignOwner(r.emitter("c", 0))

	const events = 100
	ids := make([]string, events)
	for i := range ids {
		ids[i] = fmt.Sprint(i)
	}
	body := requestOf(b, info.Index, info.Version, nil, ids...).Body
	keys := envelopeOffsets(b, body)

	n := uint64(0)
	b.ReportAllocs()
	for b.Loop() {
		// Overwriting the dedup keys gives new ids without the cost of encoding a request.
		for _, at := range keys {
			n++
			binary.LittleEndian.PutUint64(body[at:], mix(2*n))
			binary.LittleEndian.PutUint64(body[at+8:], mix(2*n+1))
		}

		r.stamp += 1e6
		r.index++
		data := command.AppendEntry(nil, r.stamp, [][]byte{command.Encode(command.Request{Body: body})})
		if _, err := r.m.Apply(r.index, 1, data); err != nil {
			b.Fatal(err)
		}

		if n%(10*events) == 0 {
			r.report(e, command.Outcome{First: n - 10*events + 1, Last: n, Kind: delivery.Delivered})
		}
	}

	b.ReportMetric(float64(n)/b.Elapsed().Seconds(), "events/s")
}

// mix spreads the bits of n like a hash (splitmix64). Multiplying by a constant is not enough, because a hash table
// uses the low bits, and those would depend only on the low bits of n.
func mix(n uint64) uint64 {
	n += 0x9E3779B97F4A7C15
	n = (n ^ n>>30) * 0xBF58476D1CE4E5B9
	n = (n ^ n>>27) * 0x94D049BB133111EB
	return n ^ n>>31
}

// envelopeOffsets returns the offsets of the dedup keys in the encoded request.
func envelopeOffsets(tb testing.TB, body []byte) (all []int) {
	request, err := event.DecodeRequest(body)
	if err != nil {
		tb.Fatal(err)
	}
	for i := range request.Len() {
		x := request.Envelope(i)
		for at := 0; ; at++ {
			if at+16 > len(body) {
				tb.Fatal("key not found")
			}
			if [16]byte(body[at:at+16]) == x.DedupKey {
				all = append(all, at)
				break
			}
		}
	}
	return all
}
