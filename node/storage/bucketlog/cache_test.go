package bucketlog

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"penstock/cluster/hraft"
	"penstock/cluster/replica"
	"penstock/wal"
	"penstock/wal/bucket"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// soundLog is a real log that is never damaged.
type soundLog struct {
	hraft.Log
	noRepair
}

type noRepair struct{ replica.Log }

func (soundLog) Damage() []replica.LogDamage { return nil }
func (soundLog) Recovered() (uint64, bool)   { return 0, false }

type countingState struct {
	replica.StateMachine
	applied, saved, horizon uint64
}

func (s *countingState) Applied() (index, term uint64) { return s.applied, 1 }
func (s *countingState) Horizon() uint64               { return s.horizon }
func (s *countingState) Checkpoint() error             { s.saved = s.applied; return nil }

func (s *countingState) Apply(index, _ uint64, _ []byte) ([][]byte, error) {
	s.applied = index
	return nil, nil
}

func TestAStandbyTrimsItsLogAndResumesFromItsCheckpoint(t *testing.T) {
	files, err := wal.Open(t.TempDir(), wal.Config{SegmentBytes: 1 << 20})
	require.NoError(t, err)
	defer files.Close()
	log, state := soundLog{Log: files}, &countingState{horizon: 10}
	cache, err := OpenCache(log, state)
	require.NoError(t, err)
	for index := uint64(1); index <= 20; index++ {
		if index == 15 {
			cache.saved = time.Time{}
		}
		require.NoError(t, cache.Append([]bucket.Entry{{Index: index, Term: 1, Data: make([]byte, 300<<10)}}))
	}
	base, _ := log.Base()
	require.Positive(t, base)
	require.Less(t, base, state.horizon)
	_, err = ReadEntry(log, base)
	require.Error(t, err, "a deleted entry must not get into a pack as an empty one")

	for _, applied := range []uint64{base - 1, 21} {
		_, err = OpenCache(log, &countingState{applied: applied})
		require.ErrorContains(t, err, "does not match")
	}
	_, err = OpenCache(log, &countingState{applied: state.saved})
	require.NoError(t, err)
	require.EqualValues(t, 15, log.Durable())
}
