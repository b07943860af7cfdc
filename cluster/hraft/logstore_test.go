package hraft

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

// slowLog takes as long for a write as it is told.
type slowLog struct {
	durableLog
	takes time.Duration
}

func (l slowLog) StoreLogs([]*raft.Log) error {
	time.Sleep(l.takes)
	return nil
}

// Silence is asked for at each request and kept nowhere: a process that was paused during a write, to which that write looks
// as long as the pause, is silent until the write returns, which it does at once when the disk is well.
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
