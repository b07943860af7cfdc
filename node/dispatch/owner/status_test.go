package owner

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit"
	"penstock/internal/delivery"
)

func TestStatusesWaitOnlyOnceHoweverManyEmittersHang(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r Runners
		r.controls.set(delivery.EmitterRef{ChannelIndex: 1}, control{failed: errors.New("no such plugin")})
		for i := range uint64(10) {
			// No Run serves this control, so it never responds.
			r.controls.set(delivery.EmitterRef{ChannelIndex: 2, EmitterIndex: i}, control{run: emit.NewControl()})
		}

		began := time.Now()
		require.Len(t, r.Statuses(t.Context()), 1)
		require.Equal(t, statusTimeout, time.Since(began))
	})
}
