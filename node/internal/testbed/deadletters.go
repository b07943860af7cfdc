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
	c := spec.Channel{
		Name:      "c",
		Semantics: spec.AtLeastOnce,
		Emitters:  []spec.Emitter{{Name: "e", Kind: "stdout", Stdout: &spec.Stdout{}}},
	}
	c.ApplyDefaults()
	b.Commit(command.ChannelPut{Spec: c.Canonical()})
	info, _ := b.Machine.Channel("c")

	events := make([]event.Event, n)
	for i := range events {
		events[i] = event.Event{ID: "s", Source: "/s", Type: "t", ServerID: true, DataKind: event.DataJSON, Data: []byte("1")}
	}
	body, err := event.EncodeRequest(nil, event.RequestHeader{ChannelIndex: info.Index, SpecVersion: info.Version}, event.HashKey{}, events, make([]bool, n), nil)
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

// handler serves one method.
type handler = func(ctx context.Context, from string, body []byte) ([]byte, error)

// Call serves the requests to n1, which is the test bed's own node, and passes all others to OnCall.
func (b *Bed) Call(ctx context.Context, node, method string, body []byte) ([]byte, error) {
	if serve, ok := b.handlers.Load(method); ok && node == "n1" {
		return serve.(handler)(ctx, node, body)
	}
	if b.OnCall == nil {
		return nil, errors.New("the test bed has no other nodes")
	}
	return b.OnCall(node, body)
}

// Handle registers a method of n1.
func (b *Bed) Handle(method string, serve handler) { b.handlers.Store(method, serve) }
