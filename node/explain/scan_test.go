package explain

import (
	"encoding/binary"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/node/internal/testbed"
	"penstock/node/storage/logread"
)

// slowLog takes a millisecond for each entry.
type slowLog struct{ logread.Log }

func (l slowLog) GetLog(index uint64, out *raft.Log) error {
	time.Sleep(time.Millisecond)
	return l.Log.GetLog(index, out)
}

// deepBed has the event "old" in the channel quiet, and then more entries than one scan can read. One of them has an
// event whose id a node made.
func deepBed(t *testing.T) (_ *bed, madeID string) {
	s := newBed(t)
	s.service.reader = logread.New(slowLog{s.Log}, s.Machine, 0)
	s.service.now = s.Now
	for _, name := range []string{"quiet", "busy"} {
		c := orders()
		c.Name = name
		s.Put(c)
	}
	old := testbed.Event("")
	old.ID = "old" // with the flag of an id that a node made, so that the dedup table lacks it
	s.Commit(s.RequestOf("quiet", old))
	for i := range 2000 {
		s.Advance(100 * time.Millisecond)
		if i%100 == 0 {
			s.Noop()
		}
		e := testbed.Event("")
		if i == 500 {
			id := uuid.Must(uuid.NewV7())
			copy(id[:6], binary.BigEndian.AppendUint64(nil, uint64(s.Now().UnixMilli()))[2:])
			madeID = id.String()
			e.ID = madeID
		}
		s.Commit(s.RequestOf("busy", e))
	}
	return s, madeID
}

// lookUp returns the number of scans that it takes to get a final result.
func (s *bed) lookUp(q Query) (scans int, _ error) {
	q.MayConsume = func(string) bool { return true }
	for scans = 1; ; scans++ {
		began := time.Now()
		_, err := s.service.Event(s.t.Context(), q)
		require.Less(s.t, time.Since(began), time.Second)
		stopped, ok := errors.AsType[*NotReachedError](err)
		if !ok {
			return scans, err
		}
		require.True(s.t, q.Until == 0 || stopped.Stamp < q.Until, "each scan gets further")
		q.Until = stopped.Stamp
	}
}

func TestAScanForAnIDStopsEarlyAndCanBeContinued(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := deepBed(t)
		for id, missing := range map[string]bool{"old": false, "unknown": true, fmt.Sprintf("%032x", 1): true} {
			scans, err := s.lookUp(Query{ID: id})
			if missing {
				require.ErrorAs(t, err, new(*NotFoundError), id)
			} else {
				require.NoError(t, err, id)
			}
			require.Equal(t, 5, scans, id)
		}
	})
}

func TestAChannelOrAnIDsOwnTimeFindsAnOldEventAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, madeID := deepBed(t)
		quiet, _ := s.Machine.Channel("quiet")
		log := s.Log.(*testbed.MemLog)

		for _, q := range []Query{{ID: "old", ChannelIndex: quiet.Index}, {ID: madeID}} {
			before := log.Reads()
			scans, err := s.lookUp(q)
			require.NoError(t, err)
			require.Equal(t, 1, scans)
			require.Less(t, log.Reads()-before, 100, q.ID)
		}

		_, err := s.lookUp(Query{ID: madeID, ChannelIndex: quiet.Index})
		require.ErrorAs(t, err, new(*NotFoundError))
	})
}

func TestTheTimeToGoOnFromIsShortAndStillGetsFurther(t *testing.T) {
	const stamp = 5_466_866_877
	require.EqualValues(t, 6_000_000_000, roundUp(stamp, 9_000_000_000))
	require.EqualValues(t, 5_467_000_000, roundUp(stamp, 6_000_000_000))
	require.EqualValues(t, stamp, roundUp(stamp, 5_467_000_000))
}
