package logread

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/cluster"
	"penstock/fsm/command"
	"penstock/node/internal/testbed"
)

// cutLog calls cut once, just before it reads an entry.
type cutLog struct {
	Log
	cut func()
}

func (l *cutLog) GetLog(index uint64, out *raft.Log) error {
	if l.cut != nil {
		l.cut()
		l.cut = nil
	}
	return l.Log.GetLog(index, out)
}

// oneDonor is a cluster with one other member, which serves log.
type oneDonor struct {
	log   Log
	state State
}

func (oneDonor) Handle(string, func(context.Context, string, []byte) ([]byte, error)) {}
func (oneDonor) Members() []cluster.Member                                            { return []cluster.Member{{ID: "donor", Reachable: true}} }

func (d oneDonor) Call(ctx context.Context, id, _ string, body []byte) ([]byte, error) {
	return NewClusterLog(id, d.log, d.state, d).Serve(ctx, "self", body)
}

// The donor is ahead of the borrower, and deletes the segment that ends with the wanted entry while it serves the request.
func TestAMemberDoesNotLendItsBaseAsAnEntry(t *testing.T) {
	b, log := testbed.NewOnWAL(t)
	c := b.Put(channel("orders"))
	b.Commit(command.Tick{})
	first := b.Send("orders", "a").Index
	require.Eventually(t, func() bool {
		_, err := log.EndSegment(first) // fails until a spare file is ready
		return err == nil
	}, time.Minute, time.Millisecond)
	last := b.Send("orders", "b").Index

	cut := func() {
		log.ReleaseBelow(last)
		log.SetFloor(last + 1)
		base, _ := log.Base()
		require.Equal(t, first, base)
	}
	r := New(NewClusterLog("self", fromLog(last+1), b.Machine, oneDonor{&cutLog{log, cut}, b.Machine}), b.Machine, cacheBytes)

	var got []string
	err := r.Numbered(t.Context(), c.Index, 1, last, nil, func(n Numbered) bool {
		e, err := n.Request.Event(n.I)
		require.NoError(t, err)
		got = append(got, fmt.Sprintf("%s has number %d", e.ID, n.Seq))
		return true
	})
	require.Empty(t, got)
	require.Error(t, err)
}

// A snapshot's label may be an entry whose events its state still has pending. The receiver's log then begins after that
// entry, so the entry is its base. An emitter must not give its numbers to the events of the next entry.
func TestTheBaseNeverShiftsSequenceNumbers(t *testing.T) {
	b, log := testbed.NewOnWAL(t)
	c := b.Put(stuck("orders"))
	label := b.Send("orders", "a", "b").Index
	last := b.Send("orders", "c", "d").Index
	require.Equal(t, label, b.Machine.Floor())

	var next raft.Log
	require.NoError(t, log.GetLog(last, &next))
	require.NoError(t, log.Reset(label, next.Term))
	require.NoError(t, log.StoreLog(&next))

	got := map[uint64]string{}
	err := New(log, b.Machine, cacheBytes).Numbered(t.Context(), c.Index, 1, last, nil, func(n Numbered) bool {
		e, err := n.Request.Event(n.I)
		require.NoError(t, err)
		got[n.Seq] = e.ID
		return true
	})
	require.ErrorAs(t, err, new(*GoneError), "read %v", got)
}
