package checkpoint

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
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

// grower applies requests with new producer ids. Their dedup keys are spread like those of the keyed hash. The
// channel's emitter delivers nothing. The channel remembers a fixed number of ids, and then drops the oldest.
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

// growthRequest is small enough that the state hash, taken every 4096 entries, covers every id of the small state too.
// With requests of 100, the hash covers all of the large state but only a quarter of the small one, because the rest is
// dropped by then. That difference alone costs a fifth more time.
const growthRequest = 20

func newGrower(t testing.TB, m *fsm.Machine, ids uint64) *grower {
	g := &grower{t: t, m: m, stamp: time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC).UnixNano()}
	c := spec.Channel{
		Name:      "c",
		Semantics: spec.AtLeastOnce,
		Order:     spec.OrderNone,
		Emitters: []spec.Emitter{
			{Name: "out", Kind: spec.KindStdout, Stdout: &spec.Stdout{}},
		},
	}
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
	body, err := event.EncodeRequest(nil, event.RequestHeader{ChannelIndex: info.Index, SpecVersion: info.Version}, event.HashKey{1}, events, nil, nil)
	require.NoError(t, err)

	// Find the dedup keys in the encoded request, so that grow can overwrite them.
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

	g.body = command.Encode(command.Request{Body: body})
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

// grow adds events until there are n, and returns the time per event.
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

// smallTimes returns the time per event for several new states, each with 100 000 remembered ids.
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

// mix spreads the bits of n like a hash (splitmix64). Multiplying by a constant is not enough, because a hash table
// uses the low bits, and those would depend only on the low bits of n.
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

// heap returns the bytes of live memory.
func heap() int64 {
	runtime.GC()
	runtime.GC()
	var s runtime.MemStats
	runtime.ReadMemStats(&s)
	return int64(s.HeapAlloc)
}

// Deduplication must scale to 10 million remembered ids (fewer without PENSTOCK_FULL=1, which also judges the times).
// An event may take a fifth longer than with 100,000 ids, an id takes under 80 bytes, and the state loads within ten
// seconds. Times are measured at a steady size and over a long run, so that garbage collections average out.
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

	// Let the state settle at its full size before taking the time.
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

	began = time.Now()
	stream, err := os.Open(out.Name())
	require.NoError(t, err)
	require.NoError(t, errors.Join(fsm.VerifySnapshot(stream), stream.Close()))
	t.Logf("verifying it: %v", time.Since(began).Round(time.Millisecond))

	measureRewrite(t, g, path)
	require.NoError(t, m.Checkpoint())
	info, _ = m.Channel("c")

	_, hash, _ := m.StateHash()
	require.NoError(t, store.Close())

	// Release the old state, so that only the loaded one counts as memory.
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

// measureRewrite damages the checkpoint and rewrites it, while about 20,000 events a second are applied.
func measureRewrite(t *testing.T, g *grower, path string) {
	require.NoError(t, os.Truncate(path, 1<<20))
	require.ErrorIs(t, snapshotError(g.m), fsm.ErrDamaged)

	began := time.Now()
	done := make(chan error, 1)
	go func() { done <- g.m.RewriteCheckpoint() }()

	var longestApply, longestRead time.Duration
	for len(done) == 0 {
		at := time.Now()
		g.grow(g.n + growthRequest)
		longestApply = max(longestApply, time.Since(at))

		at = time.Now()
		g.m.Applied()
		longestRead = max(longestRead, time.Since(at))
		time.Sleep(time.Millisecond)
	}
	require.NoError(t, <-done)

	t.Logf("rewrite: %v, with a longest apply of %v and a longest read of %v", time.Since(began).Round(time.Millisecond), longestApply, longestRead)
}

func snapshotError(m *fsm.Machine) error {
	snap, err := m.Snapshot()
	if err != nil {
		return err
	}
	defer snap.Close()

	_, err = snap.WriteTo(io.Discard)
	return err
}
