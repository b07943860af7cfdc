package main

import (
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

var failingStarts = [][]string{
	{"server", "--config", "missing.yaml"},
	{"dev", "--nodes", "0"},
}

func TestAFailedNodeExitsAlthoughStandardErrorIsBlocked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, args := range failingStarts {
			unread, stderr := io.Pipe()
			defer unread.Close()

			a := &app{stdout: io.Discard, stderr: stderr}
			require.NotZero(t, a.run(t.Context(), args))
		}
	})
}

type slowOutput struct{ text strings.Builder }

func (s *slowOutput) Write(p []byte) (int, error) {
	time.Sleep(500 * time.Millisecond)
	return s.text.Write(p)
}

func TestAFailedNodesLastLineReachesASlowStandardError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, args := range failingStarts {
			var stderr slowOutput
			a := &app{stdout: io.Discard, stderr: &stderr}

			require.NotZero(t, a.run(t.Context(), args))
			require.Contains(t, stderr.text.String(), "penstock: ")
		}
	})
}
