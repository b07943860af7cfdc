package hraft

import (
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

// failingLog fails every read once broken is set.
type failingLog struct {
	*raft.InmemStore
	durableLog
	broken atomic.Bool
}

func (l *failingLog) Base() (index, term uint64) { return 0, 0 }

func (l *failingLog) GetLog(index uint64, e *raft.Log) error {
	if l.broken.Load() {
		return io.ErrUnexpectedEOF
	}
	return l.InmemStore.GetLog(index, e)
}

// pipelined is Raft's in-memory transport with our pipeline.
type pipelined struct {
	*raft.InmemTransport
	ours *Transport
}

func (p pipelined) AppendEntriesPipeline(id raft.ServerID, to raft.ServerAddress) (raft.AppendPipeline, error) {
	under, err := p.InmemTransport.AppendEntriesPipeline(id, to)
	if err != nil {
		return nil, err
	}
	return newPipeline(under, p.ours, string(id)), nil
}

// When the node is stopping, a failed log read ends the Raft goroutine that sends entries. The goroutine that reads the
// responses must end too, or Shutdown would hang.
func TestRaftStopsAfterAFailedReadEndedItsSender(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := func(id raft.ServerID, log raft.LogStore, trans raft.Transport) *raft.Raft {
			cfg := raft.DefaultConfig()
			cfg.LocalID, cfg.Logger = id, NewLogger(testLogger)
			r, err := raft.NewRaft(cfg, &raft.MockFSM{}, log, raft.NewInmemStore(), raft.NewInmemSnapshotStore(), trans)
			require.NoError(t, err)
			return r
		}

		_, a := raft.NewInmemTransport("a")
		_, b := raft.NewInmemTransport("b")
		a.Connect("b", b)
		disk := &failingLog{InmemStore: raft.NewInmemStore()}
		log := &LazyLog{LogStore: NewLogStore(disk), Leads: func() bool { return false }, Over: disk.broken.Load}
		leader := start("a", log, pipelined{a, &Transport{maxBytes: 1 << 20, own: log, node: plainNode{}}})
		follower := start("b", raft.NewInmemStore(), b)

		require.NoError(t, leader.BootstrapCluster(raft.Configuration{Servers: []raft.Server{
			{ID: "a", Address: "a"}, {ID: "b", Address: "b", Suffrage: raft.Nonvoter},
		}}).Error())
		time.Sleep(5 * time.Second) // Node a elects itself meanwhile.
		require.NoError(t, leader.Apply([]byte("x"), 0).Error())

		disk.broken.Store(true)
		time.Sleep(time.Second)
		require.True(t, log.Abandoned())

		require.NoError(t, follower.Shutdown().Error())
		require.NoError(t, leader.Shutdown().Error()) // synctest reports a deadlock if a goroutine is left
	})
}

// failedLog fails every call, as after a failed fsync.
type failedLog struct{ Log }

func (failedLog) GetLog(uint64, *raft.Log) error { return io.ErrUnexpectedEOF }
func (failedLog) LastIndex() (uint64, error)     { return 0, io.ErrUnexpectedEOF }

// Raft panics on some read errors, which would hide the exit code of a disk fault. Once the whole log has failed,
// GetLog therefore ends the calling goroutine instead of returning.
func TestRaftGetsNoErrorToPanicOverFromALogThatHasFailed(t *testing.T) {
	// returnsError reports whether GetLog returns an error, rather than ending its goroutine.
	returnsError := func(disk Log) bool {
		no := func() bool { return false }
		log := &LazyLog{LogStore: NewLogStore(disk), Leads: no, Over: no}
		result := make(chan error)
		go func() {
			defer close(result)
			result <- log.GetLog(1, new(raft.Log))
		}()
		return <-result != nil
	}

	require.False(t, returnsError(failedLog{}))
	require.True(t, returnsError(&failingLog{InmemStore: raft.NewInmemStore()}), "a working log reports a missing entry")
}
