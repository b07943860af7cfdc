package audit

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/node/internal/testbed"
)

type memoryStore struct {
	last     uint64
	lines    []byte
	noLast   error
	noPut    error
	attempts int
}

func (s *memoryStore) LastAudit(context.Context) (uint64, error) { return s.last, s.noLast }

func (s *memoryStore) PutAudit(_ context.Context, last uint64, lines []byte) error {
	if s.attempts++; s.noPut == nil {
		s.last, s.lines = last, append(s.lines, lines...)
	}
	return s.noPut
}

func TestTheArchiveHasEachRecordOnceAndWaitsAnHourForAnOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, store := testbed.New(t), &memoryStore{}
		archiveAfter := func(d time.Duration) []string {
			ctx, cancel := context.WithTimeout(t.Context(), 3*archiveInterval)
			defer cancel()
			Archive(ctx, b.Machine, store, func() time.Time { return b.Now().Add(d) })
			return recordsIn(store.lines)
		}

		b.Commit(intent(1), outcome(1), intent(2), intent(3), intent(4), outcome(4))
		require.Equal(t, []string{"1success"}, archiveAfter(0))

		b.Commit(outcome(2))
		require.Equal(t, []string{"1success", "2success"}, archiveAfter(openRecordTimeout-time.Minute))
		require.Equal(t, []string{"1success", "2success", "3", "4success"}, archiveAfter(openRecordTimeout))
		require.EqualValues(t, 4, store.last)
	})
}

func TestTheArchiveWritesNothingPastAFailure(t *testing.T) {
	b, failure := testbed.New(t), errors.New("stopped")
	write(b, mirrorPage+1, "ada", "dlq.replay", "success")
	for attempts, store := range []*memoryStore{{noLast: failure}, {noPut: failure}} {
		Archive(t.Context(), b.Machine, store, b.Now)
		require.Equal(t, attempts, store.attempts)
	}
}
