package bucketlog

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"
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
func (s *countingState) Floor() uint64                 { return s.horizon }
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

// hurtLog is an empty log after a cut, or with damage.
type hurtLog struct {
	replica.Log
	short  bool
	damage []replica.LogDamage
}

func (hurtLog) Base() (uint64, uint64)        { return 0, 0 }
func (hurtLog) LastIndex() (uint64, error)    { return 0, nil }
func (hurtLog) StoreLogs([]*raft.Log) error   { return nil }
func (hurtLog) DeleteRange(_, _ uint64) error { return nil }
func (l hurtLog) Damage() []replica.LogDamage { return l.damage }
func (l hurtLog) Recovered() (uint64, bool)   { return 0, l.short }

func TestAStandbyRejectsACacheThatHasLostAnything(t *testing.T) {
	for _, log := range []hurtLog{{short: true}, {damage: []replica.LogDamage{{First: 1, OpenEnd: true}}}} {
		_, err := OpenCache(log, &countingState{})
		require.Error(t, err, "%+v", log)
	}
}

func TestAStandbyAppliesOnlyCommandsThatItsStateLacks(t *testing.T) {
	state := &countingState{}
	cache, err := OpenCache(hurtLog{}, state)
	require.NoError(t, err)
	state.applied = 2 // as after a restore

	// The state already has the entries 1 and 2, and entry 4 is not a command, so only entry 3 is applied.
	for i, c := range []struct {
		kind    raft.LogType
		applied uint64
	}{{raft.LogCommand, 2}, {raft.LogCommand, 2}, {raft.LogCommand, 3}, {raft.LogConfiguration, 3}} {
		e := bucket.Entry{Index: uint64(i + 1), Term: 7, Type: uint8(c.kind)}
		require.NoError(t, cache.Append([]bucket.Entry{e}))
		require.Equal(t, c.applied, state.applied)

		index, term := cache.Last()
		require.Equal(t, e.Index, index)
		require.Equal(t, e.Term, term)
	}
}
