package logread

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/node/internal/testbed"
)

func TestOnlyReadingOrDecodingAgainNeedsATurn(t *testing.T) {
	b := testbed.New(t)
	c := b.Put(channel("orders"))
	old, tip := b.Send("orders", "a").Index, b.Send("orders", "b").Index
	r := New(b.Log, b.Machine, cacheBytes)

	ended, cancel := context.WithCancel(t.Context()) // so it gets no turn
	cancel()
	read := func(index uint64) error {
		_, err := r.InTurns(ended, c.Index).Scan(t.Context(), c.Index, event.Position{Index: index}, index, func(Item) bool { return true })
		return err
	}

	require.NoError(t, read(tip))
	require.ErrorIs(t, read(old), context.Canceled, "not in the cache")

	e, err := r.Entry(old)
	require.NoError(t, err)
	require.ErrorIs(t, read(old), context.Canceled, "in the cache, but not decoded")

	_, err = e.Requests[0].Event(0)
	require.NoError(t, err)
	require.NoError(t, read(old))
}
