package checkpoint

import (
	"encoding/binary"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/spec"
	"penstock/internal/testkit/systems"
)

// grower applies requests of events with producer ids that were never seen, whose dedup keys are spread as the keyed hash spreads
// them, to a channel whose emitter delivers nothing and that remembers so many ids, and then drops the oldest.
type grower struct {
	t       testing.TB
	m       *fsm.Machine
	index   uint64
	stamp   int64
	body    []byte
	keys    []int // where the dedup keys stand in body
	n       uint64
	entries []byte
}

// growthRequest is small enough for the hash of the state, which is taken after each 4096 entries, to cover every id also of the small state. Of
// requests of 100 it covers a quarter there, the rest being dropped by then, and all of the large one: a fifth more time, by that alone.
const growthRequest = 20

func newGrower(t testing.TB, m *fsm.Machine, ids uint64) *grower {
	g := &grower{t: t, m: m, stamp: time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC).UnixNano()}
	c := spec.Channel{Name: "c", Semantics: spec.AtLeastOnce, Order: spec.OrderNone, Emitters: []spec.Emitter{
		{Name: "out", Kind: spec.KindStdout, Stdout: &spec.Stdout{}},
	}}
	c.ApplyDefaults()
	c.Dedup.MaxKeys, c.Dedup.OnFull = int(ids), "shorten"
	require.NoError(t, c.Validate())
	g.apply(command.Encode(command.ClusterInit{ClusterID: [16]byte{1}, Key: event.HashKey{1}, Name: "growth"}))
	g.apply(command.Encode(command.ChannelPut{Spec: c.Canonical()}))
	info, ok := m.Channel("c")
	require.True(t, ok)
	events := make([]event.Event, growthRequest)
	for i := range events {
		events[i] = event.Event{ID: fmt.Sprint(i), Source: "/s", Type: "t", DataKind: event.DataJSON, Data: []byte(`{"n":1}`)}
	}
	body, err := event.EncodeRequest(nil, event.RequestHeader{ChannelIndex: info.Index, SpecVersion: info.Version}, event.HashKey{1}, events, nil)
	require.NoError(t, err)
	b, err := event.DecodeRequest(body)
	require.NoError(t, err)
	for i := range b.Len() {
		x := b.Envelope(i)
		for at := 0; ; at++ {
			if [16]byte(body[at:at+16]) == x.DedupKey {
				g.keys = append(g.keys, at)
				break
			}
		}
	}
	g.body = command.EncodeRequest(body)
	for i := range g.keys {
		g.keys[i] += len(g.body) - len(body)
	}
	return g
}

func (g *grower) apply(cmd []byte) {
	g.index++
	g.entries = command.AppendEntry(g.entries[:0], g.stamp, [][]byte{cmd})
	_, err := g.m.Apply(g.index, 1, g.entries)
	require.NoError(g.t, err)
}

// grow adds events until there are n, and gives the time per event.
func (g *grower) grow(n uint64) time.Duration {
	began, from := time.Now(), g.n
	for g.n < n {
		for _, at := range g.keys {
			g.n++
			binary.LittleEndian.PutUint64(g.body[at:], mix(2*g.n))
			binary.LittleEndian.PutUint64(g.body[at+8:], mix(2*g.n+1))
		}
		g.stamp += 1000
		g.apply(g.body)
	}
	return time.Since(began) / time.Duration(g.n-from)
}

// smallTimes gives the times per event with 100 000 ids remembered, of several new states.
func smallTimes(t *testing.T, states int) (times []time.Duration) {
	for range states {
		store, err := Open(filepath.Join(t.TempDir(), "small.db"), Config{})
		require.NoError(t, err)
		m, err := fsm.Open(store, fsm.Config{DirtyBytes: 1 << 40})
		require.NoError(t, err)
		g := newGrower(t, m, 100_000)
		g.grow(200_000)
		times = append(times, g.grow(500_000))
		require.NoError(t, store.Close())
	}
	return times
}

// mix spreads the bits of n as a hash does (splitmix64): a multiple of a constant has the low bits of n in its low bits, which
// are what a hash table looks at.
func mix(n uint64) uint64 {
	n += 0x9E3779B97F4A7C15
	n = (n ^ n>>30) * 0xBF58476D1CE4E5B9
	n = (n ^ n>>27) * 0x94D049BB133111EB
	return n ^ n>>31
}

func median(times []time.Duration) time.Duration {
	best := time.Duration(math.MaxInt64)
	for _, t := range times {
		below := 0
		for _, o := range times {
			if o <= t {
				below++
			}
		}
		if 2*below >= len(times) && t < best {
			best = t
		}
	}
	return best
}

func heap() int64 {
	runtime.GC()
	runtime.GC()
	var s runtime.MemStats
	runtime.ReadMemStats(&s)
	return int64(s.HeapAlloc)
}

// TestGrowthOfProducerIDs is shows 9 of the log for the state machine: with 10 million producer ids remembered and as many
// deliveries pending (scaled without PENSTOCK_FULL=1), the time per event is what it was at 100 000, a key costs what dedup.go
// says, and the state is checkpointed, snapshotted and loaded again in bounded time. It prints the numbers.
//
// Both times are of a state that stays as large as it is, as it does once the window or max_keys is full: for each new id an old one is dropped. They
// are over as many events as make the collections of garbage and the rebuilding of the index count for what they are. While the state
// still grows, new memory is dearer than all the rest; and over a tenth of its size, as this once measured, a
// collection was in all of the time or in none, and the result one of two, 2 apart.
func TestGrowthOfProducerIDs(t *testing.T) {
	systems.Only(t)
	total, states := uint64(500_000), 1
	full := os.Getenv("PENSTOCK_FULL") == "1"
	if full {
		total, states = 10_000_000, 10
	} else {
		t.Logf("scaled: %d ids instead of 10000000 (PENSTOCK_FULL=1 runs the full form)", total)
	}
	smalls := smallTimes(t, states)
	path := filepath.Join(t.TempDir(), "fsm.db")
	store, err := Open(path, Config{})
	require.NoError(t, err)
	before := heap()
	m, err := fsm.Open(store, fsm.Config{DirtyBytes: 1 << 40}) // the checkpoint is measured by itself
	require.NoError(t, err)
	g := newGrower(t, m, total)
	g.grow(total)
	perKey := float64(heap()-before) / float64(g.n)
	g.grow(total * 5 / 2)
	large := g.grow(total * 7 / 2)
	small := median(append(smalls, smallTimes(t, states)...)) // before and after: the machine's speed drifts
	info, _ := m.Channel("c")
	t.Logf("%d ids: %v per event, %v with 100000; %.1f bytes of memory per key", info.DedupKeys, large, small, perKey)
	require.Greater(t, info.DedupKeys, total*9/10)
	require.Less(t, perKey, 80.0)

	began := time.Now()
	require.NoError(t, m.Checkpoint())
	t.Logf("checkpoint of all of it: %v", time.Since(began).Round(time.Millisecond))
	began = time.Now()
	snap, err := m.Snapshot()
	require.NoError(t, err)
	out, err := os.Create(filepath.Join(t.TempDir(), "snap"))
	require.NoError(t, err)
	size, err := snap.WriteTo(out)
	require.NoError(t, err)
	require.NoError(t, out.Sync())
	require.NoError(t, out.Close())
	require.NoError(t, snap.Close())
	t.Logf("snapshot: %d MiB in %v", size>>20, time.Since(began).Round(time.Millisecond))
	_, hash, _ := m.StateHash()
	require.NoError(t, store.Close())

	m, g.m = nil, nil
	before = heap()
	began = time.Now()
	store, err = Open(path, Config{})
	require.NoError(t, err)
	defer store.Close()
	m, err = fsm.Open(store, fsm.Config{})
	require.NoError(t, err)
	took := time.Since(began)
	t.Logf("load: %v, %.1f bytes of memory per key", took.Round(time.Millisecond), float64(heap()-before)/float64(g.n))
	_, again, _ := m.StateHash()
	require.Equal(t, hash, again)
	loaded, _ := m.Channel("c")
	require.Equal(t, info.DedupKeys, loaded.DedupKeys)
	if full {
		require.LessOrEqual(t, large, small*12/10, "time per event")
		require.Less(t, took, 10*time.Second)
	}
}
