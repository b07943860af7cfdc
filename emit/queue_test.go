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

// Such events pile up while the target of a redrive is full.
func TestAQueueReadsPastEventsThatHaveUsedUpTheirAttempts(t *testing.T) {
	for state, readsOn := range map[messageState]bool{spent: true, ready: false} {
		r := newHarness(t).idleRunner(config())
		p := newPull(r)
		r.starter, r.cfg.MaxWaiting = p, 100
		r.waiting, p.counts[state] = 100, 100
		require.Equal(t, readsOn, r.hasRoom())
	}
}
