package hraft

import (
	"bytes"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

// ingest is a leader under steady load: an entry of so many bytes each 10 ms, which takes as long as takes says, until stopped.
func ingest(p *Pacer, bytes int, takes func() time.Duration) (stop func()) {
	done, ended := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		for {
			select {
			case <-done:
				return
			case <-time.After(10 * time.Millisecond):
				p.Began()
				p.Ended(bytes, takes(), true)
			}
		}
	}()
	return func() { close(done); <-ended }
}

func steady(d time.Duration) func() time.Duration { return func() time.Duration { return d } }

// transfer sends so many bytes in chunks, and tells how long that took.
func transfer(p *Pacer, bytes int) time.Duration {
	began := time.Now()
	for ; bytes > 0; bytes -= paceChunk {
		p.wait("new", paceChunk, nil)
	}
	return time.Since(began)
}

func TestATransferIsFastWhenNobodyWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		require.Less(t, transfer(newPacer(), 4<<30), 8*time.Second)
	})
}

// TestATransferYieldsToIngestAndEnds: commits that take three times as long as before push the rate down, but never so far that the join
// would not end.
func TestATransferYieldsToIngestAndEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPacer()
		stop := ingest(p, 1000, steady(5*time.Millisecond))
		time.Sleep(5 * time.Second)
		stop()
		stop = ingest(p, 1000, steady(15*time.Millisecond))
		defer stop()
		const size = 512 << 20
		took := transfer(p, size)
		require.Greater(t, took, size/paceMin*time.Second*8/10, "it yields")
		require.LessOrEqual(t, took, size/paceMin*time.Second, "it ends")
	})
}

// TestATransferFindsTheRateThatDisturbsNobody: commits are slow above 40 MiB/s. The rate stays around that.
func TestATransferFindsTheRateThatDisturbsNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPacer()
		const bearable = 40 << 20
		stop := ingest(p, 1000, func() time.Duration {
			p.mu.Lock()
			defer p.mu.Unlock()
			if p.mu.rate > bearable && time.Since(p.mu.sent) < paceIdle {
				return 50 * time.Millisecond
			}
			return 5 * time.Millisecond
		})
		defer stop()
		time.Sleep(2 * time.Second)
		const size = 1 << 30
		rate := size / transfer(p, size).Seconds()
		require.Greater(t, rate, bearable*0.5)
		require.Less(t, rate, bearable*1.1)
	})
}

// TestATransferIsFasterThanTheLogGrows: else a joiner would never have everything.
func TestATransferIsFasterThanTheLogGrows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPacer()
		stop := ingest(p, 200<<10, steady(5*time.Millisecond)) // 20 MiB/s
		time.Sleep(5 * time.Second)
		stop()
		stop = ingest(p, 200<<10, steady(500*time.Millisecond))
		defer stop()
		const size = 256 << 20
		require.Greater(t, size/transfer(p, size).Seconds(), float64(30<<20))
	})
}

// TestATransferYieldsToASlowWriter: one that writes twice a second and waits 250 ms for each answer is seen in few looks, and in none of them does
// the rate grow because "nobody writes".
func TestATransferYieldsToASlowWriter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, done, ended := newPacer(), make(chan struct{}), make(chan struct{})
		go func() {
			defer close(ended)
			for {
				p.Began()
				time.Sleep(250 * time.Millisecond)
				p.Ended(1000, 250*time.Millisecond, true)
				select {
				case <-done:
					return
				case <-time.After(250 * time.Millisecond):
				}
			}
		}()
		const size = 256 << 20
		rate := size / transfer(p, size).Seconds()
		close(done)
		<-ended
		require.Less(t, rate, float64(paceFirst))
	})
}

// TestATransferIsFastAgainAfterTheWriter: an entry that never ends, as of a leader that was, holds the rate down no longer than its term.
func TestATransferIsFastAgainAfterTheWriter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPacer()
		p.Began()
		time.Sleep(time.Second)
		const size = 64 << 20
		require.Greater(t, transfer(p, size), 3*time.Second, "somebody waits")
		p.Reset()
		time.Sleep(2 * paceIdle)
		require.Less(t, transfer(p, 1<<30), 8*time.Second)
	})
}

// TestEachOfTwoJoinersIsFasterThanTheLogGrows: they share what one would get, so there is twice as much of it.
func TestEachOfTwoJoinersIsFasterThanTheLogGrows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPacer()
		stop := ingest(p, 200<<10, steady(500*time.Millisecond)) // 20 MiB/s
		defer stop()
		time.Sleep(5 * time.Second)
		const size = 128 << 20
		began := time.Now()
		for sent := 0; sent < size; sent += paceChunk {
			p.wait("new", paceChunk, nil)
			p.wait("newer", paceChunk, nil)
		}
		require.Greater(t, size/time.Since(began).Seconds(), float64(25<<20), "each of them")
	})
}

func TestAWaitEndsWithTheTransport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, done := newPacer(), make(chan struct{})
		p.wait("new", 1<<30, done)
		time.AfterFunc(time.Second, func() { close(done) })
		began := time.Now()
		p.wait("new", 1, done)
		require.Equal(t, time.Second, time.Since(began))
	})
}

// TestTheStateForAJoinerIsPacedAndWhole covers what is streamed before any entry.
func TestTheStateForAJoinerIsPacedAndWhole(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		want := bytes.Repeat([]byte("state"), 4<<20)
		began := time.Now()
		got, err := io.ReadAll(&pacedReader{Reader: bytes.NewReader(want), pace: newPacer()})
		require.NoError(t, err)
		require.True(t, bytes.Equal(want, got))
		require.Greater(t, time.Since(began), 200*time.Millisecond)
	})
}

// memoryLog leaves every payload "on the disk" and counts how many are read.
type memoryLog struct {
	*raft.InmemStore
	durableLog
	reads int
}

func (l *memoryLog) GetLog(index uint64, e *raft.Log) error {
	l.reads++
	return l.InmemStore.GetLog(index, e)
}

func (l *memoryLog) GetHead(index uint64, e *raft.Log) (left int, err error) {
	err = l.InmemStore.GetLog(index, e)
	left, e.Data = len(e.Data), nil
	return left, err
}

func (l *memoryLog) Base() (index, term uint64)     { return 0, 0 }
func (l *memoryLog) Reset(index, term uint64) error { return nil }
func (l *memoryLog) SetFloor(uint64)                {}

// asRaftReads is a request of the next 64 entries, and the entry before them is read for its term.
func asRaftReads(t *testing.T, l raft.LogStore, next, last, commit uint64) *raft.AppendEntriesRequest {
	t.Helper()
	req := &raft.AppendEntriesRequest{LeaderCommitIndex: commit}
	if next > 1 {
		require.NoError(t, l.GetLog(next-1, new(raft.Log)))
	}
	for i := next; i <= min(next+63, last); i++ {
		e := new(raft.Log)
		require.NoError(t, l.GetLog(i, e))
		require.Equal(t, i, e.Index)
		req.Entries = append(req.Entries, e)
	}
	return req
}

// filled is a log of so many entries of size bytes, as the Raft of a leader, or of a follower, reads it.
func filled(t *testing.T, last uint64, size int, leads bool) (*memoryLog, *LazyLog) {
	log := &memoryLog{InmemStore: raft.NewInmemStore()}
	for i := range last {
		require.NoError(t, log.StoreLog(&raft.Log{Index: i + 1, Term: 1, Data: bytes.Repeat([]byte{byte(i)}, size)}))
	}
	return log, &LazyLog{LogStore: NewLogStore(log), Leads: func() bool { return leads }}
}

// TestAJoinerGetsSmallRequestsAndEachEntryIsReadOnce: nothing but a joiner's share of what is committed is held back or cut to a chunk, and of
// the 64 entries that Raft asks for each time only those are read that are sent.
func TestAJoinerGetsSmallRequestsAndEachEntryIsReadOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const last, commit, size = 300, 290, 200 << 10
		log, lazy := filled(t, last, size, true)
		tr := &Transport{Pace: newPacer(), maxBytes: 4 << 20, own: lazy, node: plainNode{}}
		send := func(peer string, next uint64) []*raft.Log {
			req := asRaftReads(t, lazy, next, last, commit)
			tr.paced(peer, req)
			tr.cut(req)
			require.NoError(t, tr.fill(req.Entries))
			for _, e := range req.Entries {
				require.Len(t, e.Data, size)
				require.Equal(t, byte(e.Index-1), e.Data[0])
				require.Empty(t, e.Extensions)
			}
			return req.Entries
		}
		for next := uint64(1); next <= commit; {
			sent := send("new", next)
			if sent[0].Index <= commit-3 {
				require.Len(t, sent, paceChunk/size)
			}
			next = sent[len(sent)-1].Index + 1
		}
		require.Less(t, log.reads, last+10)
		require.Len(t, send("new", commit), last-commit+1, "what is being committed goes out at once")
		log.reads = 0
		require.Len(t, send("old", 1), 4<<20/(size+64), "a voter is not slowed")
		require.Equal(t, 4<<20/(size+64), log.reads)
	})
}

// TestWhatALeaderDidNotReadIsNeverTakenForAnEntry: a stub is of what Raft does not look into, it is not made on followers, nothing stores it, and
// it stands for no other entry that took the place of its own.
func TestWhatALeaderDidNotReadIsNeverTakenForAnEntry(t *testing.T) {
	log, lazy := filled(t, 3, 100, true)
	require.NoError(t, log.StoreLog(&raft.Log{Index: 4, Term: 1, Type: raft.LogConfiguration, Data: []byte("who is who")}))
	var e, configuration raft.Log
	require.NoError(t, lazy.GetLog(4, &configuration))
	require.Equal(t, "who is who", string(configuration.Data))
	require.NoError(t, lazy.GetLog(2, &e))
	size, ok := stubOf(&e)
	require.True(t, ok)
	require.Equal(t, 100, size)
	require.ErrorIs(t, lazy.StoreLog(&raft.Log{Index: 5, Term: 1, Extensions: e.Extensions}), errStub)
	full, err := lazy.Whole(&e)
	require.NoError(t, err)
	require.Len(t, full.Data, 100)
	same, err := lazy.Whole(full)
	require.NoError(t, err)
	require.Same(t, full, same)
	require.NoError(t, log.DeleteRange(2, 4))
	_, err = lazy.Whole(&e)
	require.ErrorIs(t, err, raft.ErrLogNotFound)
	require.NoError(t, log.StoreLog(&raft.Log{Index: 2, Term: 2, Data: []byte("another")}))
	_, err = lazy.Whole(&e)
	require.ErrorIs(t, err, errReplaced)

	_, lazy = filled(t, 3, 100, false)
	require.NoError(t, lazy.GetLog(2, &e))
	require.Len(t, e.Data, 100)
}
