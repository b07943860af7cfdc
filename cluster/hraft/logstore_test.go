package hraft

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

// slowLog delays each write by a configured time.
type slowLog struct {
	durableLog
	takes time.Duration
}

func (l slowLog) StoreLogs([]*raft.Log) error {
	time.Sleep(l.takes)
	return nil
}

// Silence is computed for each request and never stored. If the process is paused during a write, the write seems as
// long as the pause. The node is then silent only until the write returns, which is at once on a healthy disk.
func TestSilenceBeginsWithAWriteThatHangsAndEndsWithIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := NewLogStore(slowLog{takes: 3 * time.Second})
		require.False(t, s.Silent())
		done := make(chan error)
		go func() { done <- s.StoreLog(&raft.Log{Index: 1}) }()
		time.Sleep(silentAfter)
		require.False(t, s.Silent())
		time.Sleep(time.Millisecond)
		require.True(t, s.Silent())
		require.NoError(t, <-done)
		require.False(t, s.Silent())
		time.Sleep(time.Minute)
		require.False(t, s.Silent(), "no write, no silence")
	})
}
