package bucketlog

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/internal/vfs/memfs"
	"penstock/wal"
	"penstock/wal/bucket"
)

// memStore is a store in which an object's content is its version.
type memStore struct {
	away    atomic.Bool
	objects sync.Map
}

func (s *memStore) Put(_ context.Context, key string, data []byte, ifVersion string) (string, error) {
	if s.away.Load() {
		return "", errors.New("503 SlowDown")
	}
	if s.objects.LoadOrStore(key, bucket.Absent); !s.objects.CompareAndSwap(key, ifVersion, string(data)) {
		return "", bucket.ErrCondition
	}
	return string(data), nil
}

func (s *memStore) Get(_ context.Context, key string, _ func()) ([]byte, string, error) {
	if text, ok := s.objects.Load(key); ok {
		return []byte(text.(string)), text.(string), nil
	}
	return nil, "", bucket.ErrNotFound
}

func (s *memStore) Delete(_ context.Context, key string) error { s.objects.Delete(key); return nil }

func (*memStore) List(context.Context, string, string) ([]bucket.Listed, string, error) {
	return nil, "", nil
}

func newActiveNode(t *testing.T, store bucket.Store) Log {
	quiet := slog.New(slog.DiscardHandler)
	files, err := wal.Open("/wal", wal.Config{FS: memfs.New(), SegmentBytes: wal.MinSegmentBytes, Logger: quiet})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, files.Close()) })
	local := soundLog{Log: files}
	cache, err := OpenCache(local, &countingState{})
	require.NoError(t, err)
	b, err := bucket.Open(t.Context(), store, bucket.NewMetrics(nil), quiet)
	require.NoError(t, err)
	head, err := b.Create(t.Context(), "test")
	require.NoError(t, err)
	w, err := b.Follow(head.ClusterID, cache).TakeOver(t.Context(), bucket.Config{Flush: time.Second, Now: time.Now})
	require.NoError(t, err)
	t.Cleanup(w.Close)
	return Log{Log: local, Writer: w, Flush: time.Second}
}

func TestTheLastEntryIsAcknowledgedOnlyWhenItIsInTheBucket(t *testing.T) {
	overlapped := func(l Log, e *raft.Log) error {
		return errors.Join(l.AppendLogs([]*raft.Log{e}), l.WaitDurable(e.Index, nil))
	}
	for _, write := range []func(Log, *raft.Log) error{Log.StoreLog, overlapped} {
		synctest.Test(t, func(t *testing.T) {
			store := &memStore{}
			l := newActiveNode(t, store)
			require.NoError(t, write(l, &raft.Log{Index: 1, Term: 1}))
			require.NoError(t, l.CheckLease(time.Second))

			store.away.Store(true)
			done := make(chan error, 1)
			go func() { done <- write(l, &raft.Log{Index: 2, Term: 1}) }()
			time.Sleep(time.Minute)
			require.Empty(t, done)
			require.EqualValues(t, 1, l.Durable())
			require.Equal(t, time.Minute, l.Unsynced())
			require.ErrorIs(t, l.CheckWrite(), errUnavailable)

			store.away.Store(false)
			require.NoError(t, <-done)
			require.EqualValues(t, 2, l.Durable())
		})
	}
}

func TestAnActiveNodeGrantsNoLeaseThatOutlastsItsBucketLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := &memStore{}
		l := newActiveNode(t, store)
		require.NoError(t, l.CheckLease(l.Writer.LeaseRemaining()))
		require.ErrorIs(t, l.CheckLease(l.Writer.LeaseRemaining()+1), errUnavailable)

		store.away.Store(true)
		time.Sleep(l.Writer.LeaseRemaining() - stalledAfter)
		require.NoError(t, l.CheckWrite())
		time.Sleep(time.Nanosecond)
		require.ErrorIs(t, l.CheckWrite(), errUnavailable, "an idle active node notices the outage")
		require.ErrorIs(t, l.CheckLease(time.Millisecond), errUnavailable)
	})
}

func TestAnActiveNodeWhoseWriterHasEndedAdmitsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newActiveNode(t, &memStore{})
		l.Writer.Close()
		require.ErrorIs(t, l.CheckWrite(), bucket.ErrClosed)
		require.ErrorIs(t, l.CheckLease(time.Millisecond), bucket.ErrClosed)
	})
}

func TestAStandbyGetsEachEntryOfABatchAsTheActiveNodeStoredIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := &memStore{}
		l := newActiveNode(t, store)
		batch := []*raft.Log{
			{Index: 1, Term: 2, Type: raft.LogCommand, Data: []byte("event")},
			{Index: 2, Term: 3, Type: raft.LogConfiguration, Data: []byte("members")},
		}

		require.NoError(t, l.StoreLogs(batch))
		require.EqualValues(t, 2, l.Durable())

		// The standby takes over, and shares only the bucket with the first node.
		require.NoError(t, l.Writer.Release(t.Context()))
		standby := newActiveNode(t, store)
		for _, want := range batch {
			var got raft.Log
			require.NoError(t, standby.GetLog(want.Index, &got))
			require.Equal(t, *want, got)
		}
	})
}
