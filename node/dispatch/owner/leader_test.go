package owner

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/cluster"
	"penstock/dlq"
	"penstock/emit"
	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/untrusted"
	"penstock/node/internal/testbed"
)

// proposed decodes every command proposed to the bed.
func proposed(b *testbed.Bed, fail error) *[]command.Command {
	var all []command.Command
	b.BeforePropose = func(_ context.Context, cmd []byte) error {
		c, err := command.Decode(bytes.Clone(cmd))
		if err != nil {
			return err
		}
		all = append(all, c)
		return fail
	}
	return &all
}

func run(t *testing.T, f func(context.Context), d time.Duration) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() { defer close(done); f(ctx) }()
	time.Sleep(d)
	cancel()
	<-done
}

func TestALeaderGivesEveryEmitterAnOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := testbed.New(t)
		b.Put(orders(stdout("a"), stdout("b")))
		all := proposed(b, nil)
		var nodes []Node
		leads := false
		p := &Placer{Machine: b.Machine, Cluster: b, Members: func() ([]Node, bool) { return nodes, leads }, Logger: quiet}
		run(t, p.Run, time.Second)
		require.Empty(t, *all, "a follower proposes nothing")

		nodes, leads = []Node{{ID: "n1", Live: true, Eligible: true}, {ID: "n2", Live: true, Eligible: true}}, true
		run(t, p.Run, time.Second)
		require.Len(t, *all, 1, "one command for all, and none once they have owners")
		require.Equal(t, "n1", b.Emitter("orders", "a").Owner)
		require.Equal(t, "n2", b.Emitter("orders", "b").Owner)

		nodes = []Node{{ID: "n1", Silent: moveAfter}, {ID: "n2", Live: true, Eligible: true}}
		run(t, p.Run, time.Second)
		require.Equal(t, "n2", b.Emitter("orders", "a").Owner)
		last := (*all)[len(*all)-1].(command.Assign)
		require.Equal(t, []command.Assignment{{
			EmitterRef: b.Emitter("orders", "a").EmitterRef,
			Node:       "n2",
			IfEpoch:    1,
		}}, last.Items, "each assignment names the epoch of its plan")
	})
}

func TestANewLeaderPlacesOnlyEmittersThatNeverHadAnOwner(t *testing.T) {
	b := testbed.New(t)
	b.Put(orders(stdout("old"), stdout("new")))
	b.Own(b.Emitter("orders", "old"), "removed") // it may still hold a lease from the previous leader
	nodes := []Node{{ID: "n1", Live: true, Eligible: true}, {ID: "n2"}}
	p := &Placer{Machine: b.Machine, Cluster: b, Members: func() ([]Node, bool) { return nodes, false }, Logger: quiet}
	require.Empty(t, p.plan(time.Now()), "n2 has not reported yet")

	nodes[1].Live, nodes[1].Eligible = true, true
	plan := p.plan(time.Now())
	require.Len(t, plan, 1)
	require.Equal(t, b.Emitter("orders", "new").EmitterRef, plan[0].EmitterRef)
}

func TestAnAssignmentPlannedOnAnOldEpochChangesNothing(t *testing.T) {
	b := testbed.New(t)
	b.Put(orders(stdout("out")))
	nodes := []Node{{ID: "n2", Live: true, Eligible: true}}
	p := &Placer{Machine: b.Machine, Cluster: b, Members: func() ([]Node, bool) { return nodes, true }, Logger: quiet}
	plan := p.plan(time.Now())
	require.Len(t, plan, 1)
	owned(b) // meanwhile
	require.NoError(t, p.propose(context.Background(), plan))
	require.Equal(t, "n1", b.Emitter("orders", "out").Owner)
	require.Equal(t, uint64(1), b.Emitter("orders", "out").Epoch)
}

func TestATickIsProposedByTheLeaderOnlyAndOnlyWhenDue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := testbed.New(t)
		b.Put(orders(cutting(100))) // linger 1m
		b.Send("orders", "a")
		all := proposed(b, nil)
		now := b.Now()
		b.Clock = func() time.Time { return now }
		leads := true
		k := &Ticker{Machine: b.Machine, Cluster: b, IsLeader: func() bool { return leads }, Logger: quiet}
		run(t, k.Run, time.Second)
		require.Empty(t, *all, "within its linger")

		now = now.Add(2 * time.Minute)
		leads = false
		run(t, k.Run, time.Second)
		require.Empty(t, *all, "a follower")

		leads = true
		b.Advance(2 * time.Minute)
		run(t, k.Run, time.Second)
		require.Equal(t, []command.Command{command.Tick{}}, *all, "once: then the run is closed")
		e := b.Emitter("orders", "out")
		require.Len(t, b.Machine.Batches(e.EmitterRef, 1, 10), 1)
	})
}

// A leader that cannot commit says so once, not twenty times a second.
func TestAProposalThatKeepsFailingIsLoggedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := testbed.New(t)
		b.Put(orders(cutting(100), stdout("two")))
		b.Send("orders", "a")
		later := b.Now().Add(time.Hour)
		b.Clock = func() time.Time { return later }

		var log bytes.Buffer
		logger := slog.New(slog.NewTextHandler(&log, nil))
		nodes := []Node{{ID: "n1", Live: true, Eligible: true}}
		all := proposed(b, &cluster.ProposeError{Outcome: cluster.NotCommitted, Reason: cluster.ReasonNoLeader})

		run(t, (&Ticker{Machine: b.Machine, Cluster: b, IsLeader: func() bool { return true }, Logger: logger}).Run, 10*time.Second)
		run(t, (&Placer{Machine: b.Machine, Cluster: b, Members: func() ([]Node, bool) { return nodes, true }, Logger: logger}).Run, 10*time.Second)

		// The ticker and the placer log one line each.
		require.Greater(t, len(*all), 100)
		require.Equal(t, 2, strings.Count(log.String(), "\n"), log.String())
	})
}

func TestOutcomesAreCommittedUnderTheOwnersEpoch(t *testing.T) {
	b := testbed.New(t)
	b.Put(orders(stdout("out")))
	e := owned(b)
	b.Send("orders", "a", "b")
	p := &proposer{deps: depsOf(b), info: e}
	all := proposed(b, nil)
	at := time.Date(2026, 5, 1, 0, 0, 0, 7, time.UTC)
	require.NoError(t, p.Propose(context.Background(), []emit.Outcome{
		{First: 1, Last: 1, Kind: delivery.Delivered, Attempts: 2, At: at, Status: 200},
		{First: 2, Last: 2, Kind: delivery.Failed, Attempts: 1, At: at, Class: delivery.ClassAuth, Status: 401, Reason: "no"},
	}))
	require.Equal(t, []command.Command{command.Outcomes{
		EmitterRef: e.EmitterRef,
		Epoch:      1,
		Node:       "n1",
		Outcomes: []command.Outcome{
			{First: 1, Last: 1, Kind: delivery.Delivered, Attempts: 2, At: at.UnixNano(), Status: 200},
			{First: 2, Last: 2, Kind: delivery.Failed, Attempts: 1, At: at.UnixNano(), Class: delivery.ClassAuth, Status: 401, Reason: "no"},
		},
	}}, *all)
	require.Equal(t, uint64(1), b.Emitter("orders", "out").Pending)

	b.Own(e, "n2")
	require.ErrorIs(t, p.Propose(context.Background(), []emit.Outcome{{First: 2, Last: 2, Kind: delivery.Delivered, Attempts: 1, At: at}}), emit.ErrStaleEpoch)
	require.Equal(t, uint64(1), b.Emitter("orders", "out").Pending)
	gone := &proposer{deps: depsOf(b), info: fsm.EmitterInfo{EmitterRef: delivery.EmitterRef{ChannelIndex: 99, EmitterIndex: 99}, Epoch: 1}}
	require.ErrorIs(t, gone.Propose(context.Background(), []emit.Outcome{{First: 1, Last: 1, Kind: delivery.Delivered, At: at}}), emit.ErrStaleEpoch)

	lost := errors.New("connection lost")
	b.BeforePropose = func(context.Context, []byte) error { return lost }
	require.ErrorIs(t, p.Propose(context.Background(), []emit.Outcome{{First: 2, Last: 2, Kind: delivery.Delivered, At: at}}), lost)
}

func TestALetterIsWrittenUnderTheIDTheStateMachineGivesIt(t *testing.T) {
	p := event.Position{Index: 7, Ordinal: 3}
	at := time.Date(2026, 5, 1, 0, 0, 0, 7, time.UTC)
	l := emit.DeadLetter{
		Channel:    "orders",
		Emitter:    "out",
		EmitterRef: delivery.EmitterRef{ChannelIndex: 2, EmitterIndex: 4},
		Node:       "n1",
		Epoch:      5,
		BatchID:    "c",
		Seq:        9,
		Position:   p,
		Event:      testbed.Event("a"),
		Class:      delivery.ClassPermanent,
		Status:     410,
		Cause:      "refused",
		Reason:     "gone",
		Attempts:   3,
		History:    []delivery.Attempt{{At: at, Class: delivery.ClassPermanent, Status: 410, Reason: "gone", Body: untrusted.Stored([]byte("x"))}},
		At:         at,
	}
	b := testbed.New(t)
	v := &volume{}
	require.NoError(t, (&volumeWriter{deps: Deps{Machine: b.Machine, Dead: v}}).Write(context.Background(), []emit.DeadLetter{l}))
	l.Poison = true
	require.NoError(t, (&volumeWriter{deps: Deps{Machine: b.Machine, Dead: v}}).Write(context.Background(), []emit.DeadLetter{l}))
	require.Len(t, v.records, 2)
	r := v.records[0]
	require.Equal(t, b.Machine.DeadLetterID(delivery.EmitterRef{ChannelIndex: 2, EmitterIndex: 4}, p), r.ID)
	require.Equal(t, dlq.Dead, r.State)
	require.Equal(t, "n1", r.Owner)
	require.Equal(t, uint64(5), r.Epoch)
	require.Equal(t, delivery.ClassPermanent, r.Class)
	require.Len(t, r.Attempts, 1)
	require.Equal(t, "a", r.Event.ID)
	require.Equal(t, dlq.Poison, v.records[1].State)

	v.err = errors.New("full")
	require.ErrorIs(t, (&volumeWriter{deps: Deps{Machine: b.Machine, Dead: v}}).Write(context.Background(), []emit.DeadLetter{l}), v.err)
}

type volume struct {
	records []dlq.Record
	err     error
}

func (v *volume) StateOf(string) dlq.State { return "" }

func (v *volume) NoteReplays(context.Context, []dlq.Change) error { return nil }

func (v *volume) Merge(_ context.Context, records []dlq.Record) error {
	v.records = append(v.records, records...)
	return v.err
}
