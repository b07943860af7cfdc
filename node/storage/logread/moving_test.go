package logread

import (
	"context"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

// This node's log begins at 10, and the horizon is at 3.
func TestAReaderIsNotSentPastTheEventsOfAMemberThatIsDown(t *testing.T) {
	const unreachable = 0
	read := func(index uint64, others ...fromLog) error {
		_, err := New(NewClusterLog("self", fromLog(10), spanState{}, peers(others)), spanState{}, cacheBytes).Entry(index)
		return err
	}
	continuesAt := func(err error) uint64 {
		var gone *GoneError
		require.ErrorAs(t, err, &gone)
		return gone.First
	}

	require.EqualValues(t, 3, continuesAt(read(1, unreachable)))
	require.EqualValues(t, 3, continuesAt(read(1, unreachable, 6)))
	require.ErrorIs(t, read(3, unreachable, 6), ErrNoResponse)

	// The horizon can't be read here, so the error must not promise that it can.
	require.ErrorContains(t, read(1, 8, 6), "the first index that may be readable is 3")

	// Once every member has responded, the reader may pass what none of them has.
	require.EqualValues(t, 6, continuesAt(read(3, 8, 6)))
}

// movingLog is a fromLog whose first index changes to next after the first read.
type movingLog struct {
	fromLog
	next fromLog
}

func (l *movingLog) GetLog(index uint64, out *raft.Log) error {
	defer func() { l.fromLog = l.next }()
	return l.fromLog.GetLog(index, out)
}

// movingPeers calls afterCall whenever a member has responded.
type movingPeers struct {
	peers
	afterCall func()
}

func (p movingPeers) Call(ctx context.Context, id, method string, body []byte) ([]byte, error) {
	defer p.afterCall()
	return p.peers.Call(ctx, id, method, body)
}

func TestAnEntryThatMovesBetweenMembersDuringAReadIsFound(t *testing.T) {
	requireFound := func(t *testing.T, own Log, others Members) {
		var e raft.Log
		require.NoError(t, NewClusterLog("self", own, spanState{}, others).GetLog(5, &e))
		require.Equal(t, []byte{5}, e.Data)
	}

	t.Run("to a member that has been asked", func(t *testing.T) {
		others := peers{10, 3}
		requireFound(t, fromLog(10), movingPeers{others, func() { others[0], others[1] = 3, 10 }})
	})

	t.Run("to this node while it asks the others", func(t *testing.T) {
		own, others := new(fromLog(10)), peers{10, 3}
		requireFound(t, own, movingPeers{others, func() { *own, others[1] = 3, 10 }})
	})

	t.Run("to this node just after it has looked", func(t *testing.T) {
		requireFound(t, &movingLog{fromLog: 10, next: 3}, peers{10})
	})

	t.Run("away from this node just before it looks", func(t *testing.T) {
		own := new(fromLog(3))
		requireFound(t, &cutLog{own, func() { *own = 10 }}, peers{3})
	})
}
