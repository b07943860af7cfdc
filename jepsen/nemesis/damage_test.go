//go:build linux

package nemesis

import (
	"bytes"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/jepsen/control"
)

func TestBitFlipsReachTheFileAndNeverCancelOut(t *testing.T) {
	for seed := range uint64(200) {
		path := filepath.Join(t.TempDir(), "a.seg")
		before := bytes.Repeat([]byte{7}, 3) // so few bytes that offsets repeat
		require.NoError(t, os.WriteFile(path, before, 0o600))
		_, err := flip(&Action{Rand: rand.New(rand.NewPCG(seed, 1))}, path)
		require.NoError(t, err)
		after, err := os.ReadFile(path)
		require.NoError(t, err)
		require.NotEqual(t, before, after)
	}
	path := filepath.Join(t.TempDir(), "b.seg")
	require.NoError(t, os.WriteFile(path, []byte{1, 2}, 0o600))
	require.NoError(t, readBack(path, map[int64]byte{1: 2}))
	require.Error(t, readBack(path, map[int64]byte{1: 3}))
	require.Error(t, readBack(path, map[int64]byte{5: 3}))
}

// Small segments never reach a megabyte, so the newest non-empty segment is chosen regardless of its size.
func TestTheNewestSegmentIsTheLastThatHoldsSomething(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "wal")
	require.NoError(t, os.MkdirAll(dir, 0o755))
	var files []string
	for i, used := range []int{minSegmentBytes, minSegmentBytes + 5, 10} {
		path := filepath.Join(dir, string(rune('a'+i))+".seg")
		data := append(bytes.Repeat([]byte{1}, used), make([]byte, 1000)...) // filled ahead with zeros
		require.NoError(t, os.WriteFile(path, data, 0o600))
		at := time.Now().Add(time.Duration(i) * time.Hour)
		require.NoError(t, os.Chtimes(path, at, at))
		files = append(files, path)
	}
	newest, err := newestOf(files)
	require.NoError(t, err)
	require.Equal(t, "b.seg", filepath.Base(newest))
	_, err = newestOf(files[2:])
	require.Error(t, err)
}

// A rule that hands packets to user space ends the chain for them, so the drop rules must come first.
func TestPartitionRulesPrecedeDelayRules(t *testing.T) {
	a := &Action{ID: 7}
	require.True(t, a.dropping(&control.Node{Host: "n1"}, &control.Node{Host: "n2", Addr: "10.0.0.2"}).First)
}

func TestADestinationHasOneFaultAtATime(t *testing.T) {
	var e Env
	require.True(t, e.seize("hook"))
	require.True(t, e.failing("hook"))
	require.False(t, e.seize("hook"))
	require.True(t, e.seize("batch"))
	e.free("hook")
	require.True(t, e.seize("hook"))
}
