package fsm

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
	"penstock/internal/spec"
)

// unboundedLog is a log without a dedup-bound command. Its channels of both kinds fill their max_keys, refuse, shorten
// and expire.
func unboundedLog(r *harness) {
	chance := rand.New(rand.NewPCG(3, 4))
	for _, onFull := range []string{"refuse", "shorten"} {
		c := channelOf(onFull)
		c.Dedup = spec.Dedup{Window: spec.Duration(64 * second), MaxKeys: 2000, OnFull: onFull}
		r.put(c)
	}
	for range 6000 {
		r.stamp += chance.Int64N(second / 4)
		ids := make([]string, chance.IntN(30))
		for i := range ids {
			ids[i] = fmt.Sprint(chance.IntN(60_000))
		}
		r.send([]string{"refuse", "shorten"}[chance.IntN(2)], ids...)
	}
	r.apply(command.Tick{})
}

// A node that applies entries again after an upgrade must reach the same state as nodes of the previous release. The
// expected hash comes from that release.
func TestWithoutABoundTheStateMatchesThePreviousRelease(t *testing.T) {
	r := newHarness(t)
	unboundedLog(r)
	index, hash, _ := r.m.StateHash()
	require.EqualValues(t, 6003, index)
	require.Equal(t, "2d3804adfb8e7df20e014cd969ab6303", hash)
	var full, short uint64
	for i := range r.index {
		if e, ok := r.m.Rejects(i + 1); ok && e.Request(0) {
			full++
		}
	}
	info, _ := r.m.Channel("shorten")
	short = uint64(info.Spec.Dedup.Window) - uint64(info.DedupWindow)
	require.NotZero(t, full, "the log refuses batches")
	require.NotZero(t, short, "the log shortens a window")
}
