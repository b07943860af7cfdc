package ingest

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTwentyCallersTogetherLockNoSmallRequestOut(t *testing.T) {
	a := newAdmission()
	a.resize(4096, 64<<20)
	for _, caller := range strings.Split("abcdefghijklmnopqrst", "") {
		for held, ok := a.Enter(caller); ok; held, ok = a.Enter(caller) {
			for held.bytes < 4<<20 && held.Resize(held.bytes+4<<10) {
			}
		}
	}
	held, ok := a.Enter("honest")
	require.True(t, ok)
	require.True(t, held.Resize(64<<10))
}

func TestAdmissionForgetsACallerAfterItsLastRequest(t *testing.T) {
	a := newAdmission()
	a.resize(100, 1<<20)
	first, _ := a.Enter("caller")
	second, _ := a.Enter("caller")
	require.True(t, first.Resize(100))
	first.Leave()
	second.Leave()
	require.Empty(t, a.mu.shares)
}
