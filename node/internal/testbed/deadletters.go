package testbed

import (
	"context"
	"errors"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// DeadLetters creates channel c with emitter e, gives e to owner, and returns the ids of n dead letters.
func (b *Bed) DeadLetters(owner string, n int) (ids []string) {
	c := spec.Channel{Name: "c", Semantics: spec.AtLeastOnce, Emitters: []spec.Emitter{{Name: "e", Kind: "stdout", Stdout: &spec.Stdout{}}}}
	c.ApplyDefaults()
	b.Commit(command.ChannelPut{Spec: c.Canonical()})
	info, _ := b.Machine.Channel("c")
	events := make([]event.Event, n)
	for i := range events {
		events[i] = event.Event{ID: "s", Source: "/s", Type: "t", ServerID: true, DataKind: event.DataJSON, Data: []byte("1")}
	}
	body, err := event.EncodeRequest(nil, event.RequestHeader{ChannelIndex: info.Index, SpecVersion: info.Version}, event.HashKey{}, events, make([]bool, n))
	require.NoError(b.T, err)
	b.Commit(command.Request{Body: body})
	at := b.Applied()
	e := b.Machine.Emitters()[0]
	b.Commit(command.Assign{Items: []command.Assignment{{EmitterRef: e.EmitterRef, Node: owner}}})
	out := command.Outcome{First: 1, Last: uint64(n), Kind: delivery.Dead}
	for i := range n {
		out.Positions = append(out.Positions, event.Position{Index: at, Ordinal: uint32(i)})
	}
	b.Commit(command.Outcomes{EmitterRef: e.EmitterRef, Epoch: 1, Node: owner, Outcomes: []command.Outcome{out}})
	for _, l := range b.Machine.DeadLetters("", "", "") {
		ids = append(ids, l.ID)
	}
	require.Len(b.T, ids, n)
	return ids
}

// Call asks OnCall.
func (b *Bed) Call(_ context.Context, node, _ string, body []byte) ([]byte, error) {
	if b.OnCall == nil {
		return nil, errors.New("the test bed has no other nodes")
	}
	return b.OnCall(node, body)
}

// Handle does nothing, because no other node calls the test bed.
func (b *Bed) Handle(string, func(context.Context, string, []byte) ([]byte, error)) {}
