package chain

import (
	"bytes"
	"context"
	"log/slog"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/cluster"
	"penstock/fsm"
	"penstock/node/storage/backup/archive"
	"penstock/wal/bucket"
)

// listing is a store that has only the names and sizes of objects.
type listing struct {
	bucket.Store
	objects []bucket.Listed
}

func (l *listing) List(context.Context, string, string) ([]bucket.Listed, string, error) {
	return l.objects, "", nil
}

func (l *listing) add(k kind, base, index uint64, size int64) {
	name := uploadName{cluster: someCluster, kind: k, base: base, end: Moment{index, someTime}, id: "0000000000000000"}
	for number := 1; size > 0; number++ {
		p := part{uploadName: name, number: number, bytes: min(size, defaultPartBytes), last: size <= defaultPartBytes}
		l.objects = append(l.objects, bucket.Listed{Key: p.key(), Bytes: p.bytes})
		size -= p.bytes
	}
}

// leaderAtRest is a leader whose clock stands still.
type leaderAtRest struct{ Cluster }

func (leaderAtRest) IsLeader() bool { return true }
func (leaderAtRest) Now() time.Time { return someTime }
func (leaderAtRest) Status() cluster.Status {
	return cluster.Status{ClusterID: someCluster, LastIndex: 100}
}

// scheduleOf has the state of the fixture.
func scheduleOf(t *testing.T, c Cluster, store *listing) *schedule {
	data, err := os.ReadFile("../testdata/format/orders.backup")
	require.NoError(t, err)
	r, err := archive.NewReader(bytes.NewReader(data))
	require.NoError(t, err)
	machine, err := fsm.Detached(r)
	require.NoError(t, err)
	s := &schedule{Uploader: &Uploader{
		cfg:  Config{FullEvery: time.Hour, Keep: 1},
		deps: Deps{Cluster: c, Machine: machine, Logger: slog.New(slog.DiscardHandler)},
	}}
	s.mu.store = store
	return s
}

func TestFullBackupIsDueEarlyAfterMuchLog(t *testing.T) {
	for fullBytes, limit := range map[int64]int64{1: logBytesBetweenFulls, 2 * logBytesBetweenFulls: 2 * logBytesBetweenFulls} {
		store := &listing{}
		s := scheduleOf(t, leaderAtRest{}, store)
		store.add(logKind, 2, 3, limit) // before the full backup, so it does not count
		store.add(fullKind, 2, 3, fullBytes)
		store.add(logKind, 3, 4, limit)
		require.NoError(t, s.check(t.Context()))
		require.False(t, s.fullIsDue())

		store.add(logKind, 4, 5, 1)
		s.noteLog(uploadName{base: 4, end: Moment{5, someTime}}, 1)
		require.True(t, s.fullIsDue(), "an upload counts before the next listing")
		require.NoError(t, s.check(t.Context()))
		require.True(t, s.fullIsDue(), "a new leader knows it from the listing")

		store.add(fullKind, 2, 5, fullBytes)
		require.NoError(t, s.check(t.Context()))
		require.False(t, s.fullIsDue())
	}
}

// candidate leads once the test says so.
type candidate struct {
	leaderAtRest
	leads bool
}

func (c *candidate) IsLeader() bool { return c.leads }

func TestNewLeaderDoesNotTrustWhatItListedAsAFollower(t *testing.T) {
	store, node := &listing{}, &candidate{}
	store.add(fullKind, 2, node.Status().LastIndex+1, 1)
	s := scheduleOf(t, node, store)
	require.NoError(t, s.step(t.Context()), "a follower may lag")
	node.leads = true
	require.ErrorContains(t, s.step(t.Context()), "that this cluster never had")
}
