package queue

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/delivery"
)

// overdue is a context in the moment between its deadline and its cancellation.
type overdue struct{ context.Context }

func (overdue) Deadline() (time.Time, bool) { return time.Unix(0, 0), true }

func TestALongPollStopsAskingTheOwnerAtItsDeadline(t *testing.T) {
	// The service has no cluster, so a call to the owner would panic.
	s := &Service{lines: lines{of: map[delivery.EmitterRef]*line{}}}

	worthTrying := s.await(overdue{t.Context()}, Queue{}, time.Now().Add(time.Hour))

	require.False(t, worthTrying)
}
