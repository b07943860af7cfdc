package testbed

import (
	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
)

// Fail sends n events in one request, and makes them dead letters of the channel's emitter "out".
func (b *Bed) Fail(channel string, n int) {
	e := b.Own(b.Emitter(channel, "out"), "n1")
	o := command.Outcome{First: e.NextSeq, Last: e.NextSeq + uint64(n) - 1, Kind: delivery.Dead}
	index := b.Send(channel, make([]string, n)...).Index
	for i := range n {
		o.Positions = append(o.Positions, event.Position{Index: index, Ordinal: uint32(i)})
	}
	require.Equal(b.T, command.OK, b.Report(e, o))
}
