package snapshot

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/cluster/hraft"
	"penstock/internal/vfs/memfs"
)

// spanLog has the entries after base up to last, all of one term.
type spanLog struct {
	hraft.Log
	base, last, term, unsynced, floor uint64
}

func (l *spanLog) Base() (uint64, uint64)     { return l.base, l.term }
func (l *spanLog) LastIndex() (uint64, error) { return l.last, nil }
func (l *spanLog) Durable() uint64            { return l.last - l.unsynced }
func (l *spanLog) SetFloor(index uint64)      { l.floor = index }

func (l *spanLog) Reset(index, term uint64) error {
	l.base, l.last, l.term = index, index, term
	return nil
}

func (l *spanLog) GetLog(index uint64, e *raft.Log) error {
	if index < l.base || index > l.last {
		return raft.ErrLogNotFound
	}
	*e = raft.Log{Index: index, Term: l.term}
	return nil
}

type needyState struct {
	indexState
	floor, horizon uint64
}

func (s *needyState) Floor() uint64   { return s.floor }
func (s *needyState) Horizon() uint64 { return s.horizon }

// storeOver returns a store with snapshots at 30 and 40.
func storeOver(t *testing.T, log *spanLog, state *needyState) *Store {
	s := storeOn(t, memfs.New())
	s.Log = hraft.NewLogStore(log)
	s.Floor = NewFloor(s.Log, state, s, s.logger)
	require.NoError(t, errors.Join(store(s, 30, 0), store(s, 40, 0)))
	return s
}

func TestTheFloorReleasesNoEntryThatAnyoneNeeds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log, state := &spanLog{last: 50, term: 1}, &needyState{indexState{index: 40}, 21, 11}
		s := storeOver(t, log, state)
		floorIs := func(want int, why string) {
			t.Helper()
			log.floor = 0
			s.Floor.Advance()
			require.EqualValues(t, want, log.floor, why)
		}
		floorIs(12, "readers, who need the horizon but not the entry before it")
		x, err := s.Floor.Export(func() error { return nil })
		require.NoError(t, err)
		require.Equal(t, []uint64{10, 1, 40, 1}, []uint64{x.Base, x.BaseTerm, x.Index, x.Term})
		log.term = 7
		label, sent, err := s.Open(s.Newest().ID)
		require.NoError(t, err)
		require.Equal(t, []uint64{20, 7}, []uint64{label.Index, label.Term}, "the entry before the first needed one")
		sent.(*Reader).Assign("n2")
		require.NoError(t, sent.Close())

		state.floor, state.horizon = 41, 41
		floorIs(11, "the export")
		_, err = x.Entry(11)
		require.NoError(t, err)
		floorIs(12, "the rest of the export")
		require.NoError(t, x.Close())

		s.Floor.Reached("n3", 20, 50)
		floorIs(20, "another node has caught up")
		s.Floor.Reached("n2", 19, 50)
		floorIs(20, "the receiver has not installed yet")
		time.Sleep(pinTimeout)
		s.Floor.Reached("n2", 20, 49)
		time.Sleep(pinTimeout)
		floorIs(20, "the slow receiver lacks one entry")
		s.Floor.Reached("n2", 20, 50)
		floorIs(31, "the older snapshot")

		require.NoError(t, s.CatchUpFrom(s.Newest(), 35, 1, 40))
		floorIs(0, "the log is catching up")
		require.NoError(t, errors.Join(s.ForgetMarker(), s.Retire(40)))
		require.Equal(t, []uint64{40}, indexes(s))
		require.Nil(t, s.Pending())
		floorIs(0, "a single snapshot")
	})
}

func TestAnExportFailsRatherThanLeaveAnEntryOut(t *testing.T) {
	for name, c := range map[string]struct {
		base, applied uint64
		catchingUp    bool
	}{
		"a needed entry is gone":   {21, 40, false},
		"the snapshot is too old":  {20, 41, false},
		"the log is not whole yet": {20, 40, true},
	} {
		s := storeOver(t, &spanLog{base: c.base, last: 50, term: 1}, &needyState{indexState{index: c.applied}, 21, 21})
		if c.catchingUp {
			require.NoError(t, s.CatchUpFrom(s.Newest(), 35, 1, 40))
		}
		_, err := s.Floor.Export(func() error { return nil })
		require.Error(t, err, name)
	}

	log := &spanLog{base: 20, last: 50, term: 1}
	x, err := storeOver(t, log, &needyState{indexState{index: 40}, 21, 21}).Floor.Export(func() error { return nil })
	require.NoError(t, err)
	defer x.Close()
	log.base = 21
	_, err = x.Entry(21)
	require.ErrorIs(t, err, errExportOvertaken)
}

func TestAnInstallationClearsOnlyALogThatLacksItsLabel(t *testing.T) {
	for name, c := range map[string]struct {
		before, after spanLog
		stale         bool
	}{
		"shorter":         {spanLog{last: 44, term: 2}, spanLog{base: 45, last: 45, term: 1}, false},
		"of another term": {spanLog{last: 45, term: 2}, spanLog{base: 45, last: 45, term: 1}, true},
		"holds the label": {spanLog{last: 48, term: 1}, spanLog{last: 48, term: 1}, false},
		"begins after it": {spanLog{base: 46, last: 48, term: 1}, spanLog{base: 46, last: 48, term: 1}, false},
	} {
		t.Run(name, func(t *testing.T) {
			log := &spanLog{}
			s := storeOver(t, log, nil)
			require.NoError(t, store(s, 50, 45))
			catchingUp := func() bool {
				_, still, err := s.CatchingUp()
				require.NoError(t, err)
				return still
			}
			*log = c.before
			require.True(t, catchingUp(), "nothing is restored yet")
			f, data, err := s.OpenData(s.Newest())
			require.NoError(t, err)
			defer f.Close()
			state := &indexState{index: 52}
			stale, err := s.CompleteInstall(state, s.Pending(), data)
			require.NoError(t, err)
			require.Equal(t, c.stale, stale)
			require.Equal(t, c.after, *log)
			require.EqualValues(t, 52, state.index, "a state never goes back")

			log.last, log.unsynced = 52, 1
			require.True(t, catchingUp())
			_, _, err = s.Open(s.Newest().ID)
			require.Error(t, err, "a node that lacks payloads sends no snapshot")
			log.unsynced = 0
			require.False(t, catchingUp())
		})
	}
}

func TestAStoreTakesNoSnapshotThatLeadsBackwards(t *testing.T) {
	s := storeOver(t, &spanLog{base: 20, last: 44, term: 1}, nil)
	require.ErrorIs(t, store(s, 40, 0), ErrBackwards)
	require.ErrorIs(t, store(s, 50, 19), ErrBackwards)
	require.ErrorIs(t, store(s, 50, 44), ErrAlreadyHeld)
	require.ErrorContains(t, store(s, 45, 46), "below label")

	frozen := s.Generation()
	require.NoError(t, store(s, 45, 45))
	sink, err := s.Create(1, 60, 1, raft.Configuration{}, 1, nil)
	require.NoError(t, err)
	require.NoError(t, sink.(*Sink).Local(60, 1, frozen))
	require.ErrorIs(t, sink.Close(), ErrBackwards, "frozen before the installation")
}

func TestATransferHoldsTheFloorUntilItsReceiverHasStalled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := storeOver(t, &spanLog{last: 50, term: 1}, &needyState{floor: 21})
		stalled := make(chan string, 1)
		s.Floor.Stalled = func(peer string) { stalled <- peer }
		_, sent, err := s.Open(s.Newest().ID)
		require.NoError(t, err)
		defer sent.Close()
		pinnedAfter := func(d time.Duration) bool {
			time.Sleep(d)
			s.Floor.Advance()
			return s.Floor.Pinned() > 0
		}
		require.True(t, pinnedAfter(time.Hour), "the transfer has not begun")
		sent.(*Reader).Assign("n2")
		require.True(t, pinnedAfter(pinTimeout))
		_, err = sent.Read(make([]byte, 1))
		require.NoError(t, err)
		require.True(t, pinnedAfter(pinTimeout))
		require.False(t, pinnedAfter(1))
		require.Equal(t, "n2", <-stalled)
	})
}

func TestATransferYieldsOnlyWhileItHoldsSpaceThatIsNeeded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log, state := &spanLog{last: 50, term: 1}, &needyState{indexState{index: 40}, 21, 21}
		s := storeOver(t, log, state)
		aborted, mustYield := make(chan string, 1), true
		s.Floor.Stalled = func(peer string) { aborted <- peer }
		s.Floor.MustYield = func(string) bool { return mustYield }
		_, sent, err := s.Open(s.Newest().ID)
		require.NoError(t, err)
		defer sent.Close()
		sent.(*Reader).Assign("copy")
		s.Floor.Advance()
		require.Equal(t, 1, s.Floor.Pinned(), "its end would free nothing")

		state.floor, state.horizon, mustYield = 30, 30, false
		s.Floor.Advance()
		require.EqualValues(t, 20, log.floor)

		mustYield = true
		s.Floor.Advance()
		require.EqualValues(t, 30, log.floor)
		require.Equal(t, "copy", <-aborted)
	})
}
