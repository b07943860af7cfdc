package queue

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/connect/internal/suite"
	"penstock/plugin"
)

func TestAFailureHoldsBackTheRestOfAnOrderedBatch(t *testing.T) {
	for _, failure := range []error{errors.New("busy"), nil} { // nil is a response that leaves the message out
		batch, sent := suite.Batch(1, "1", "2", "3"), 0
		batch.Ordered = true
		results := Sender{
			MaxMessages: 10,
			MaxBytes:    1000,
			Concurrency: 8,
			Send: func(_ context.Context, m []*Message) error {
				if sent += len(m); sent == 2 {
					return failure
				}
				m[0].Result = plugin.Delivered()
				return nil
			},
		}.Deliver(t.Context(), batch)
		require.Equal(t, 2, sent)
		require.Equal(t, plugin.StatusDelivered, results[0].Status)
		require.Equal(t, plugin.StatusFailed, results[1].Status)
		require.Equal(t, plugin.StatusFailed, results[2].Status)
	}
}

func TestPoisonHoldsBackTheRestOnlyIfTheChannelParks(t *testing.T) {
	for parks, wantSent := range map[bool]int{true: 2, false: 3} {
		batch, sent := suite.Batch(1, "1", "2", "3"), 0
		batch.Ordered, batch.Parks = true, parks
		results := Sender{
			Send: func(_ context.Context, m []*Message) error {
				m[0].Result = plugin.Delivered()
				if sent++; sent == 2 {
					m[0].Result = plugin.Failed(plugin.ClassPoison, errors.New("too large"))
				}
				return nil
			},
		}.Deliver(t.Context(), batch)

		require.Equal(t, wantSent, sent)
		require.Equal(t, plugin.ClassPoison, results[1].Failure)
		require.Equal(t, parks, results[2].Status == plugin.StatusFailed)
		require.Equal(t, plugin.ClassTransient, results[2].Failure)
	}
}

func TestALongBatchReportsItsProgressBeforeTheDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		results := Sender{
			MaxMessages: 1,
			Concurrency: 1,
			Send: func(_ context.Context, m []*Message) error {
				time.Sleep(time.Second)
				m[0].Result = plugin.Delivered()
				return nil
			},
		}.Deliver(ctx, suite.Batch(1, slices.Repeat([]string{"1"}, 100)...))
		require.NoError(t, ctx.Err())
		require.Equal(t, plugin.StatusDelivered, results[20].Status)
		require.Equal(t, plugin.StatusFailed, results[99].Status)
	})
}

func TestRequestsKeepBothLimitsAndALargeMessageGoesAlone(t *testing.T) {
	s := Sender{MaxMessages: 2, MaxBytes: 1000}
	var sizes []int
	for _, request := range s.split(s.encode(suite.Batch(1, "1", "2", "3", strings.Repeat("4", 2000), "5"))) {
		sizes = append(sizes, len(request))
	}
	require.Equal(t, []int{2, 1, 1, 1}, sizes)
}
