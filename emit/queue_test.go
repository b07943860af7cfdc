package emit

import (
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
)

// unreadable cannot read any event.
type unreadable struct{ QueueDeps }

func (unreadable) Load(uint64, event.Position) (Batch, error) { return Batch{}, io.ErrUnexpectedEOF }

func TestAnUnreadableEventFailsAReceiveOnlyIfItHasNoOther(t *testing.T) {
	inMemory := Received{Event: &event.Event{ID: "a"}}
	got, err := withEvents([]Received{{}, inMemory}, unreadable{})
	require.NoError(t, err)
	require.Equal(t, []Received{inMemory}, got)
	_, err = withEvents([]Received{{}}, unreadable{})
	require.ErrorIs(t, err, ErrUnreadable)
}
