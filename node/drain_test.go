package node

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// Handing over the emitters is the last step of a node's loops. A drain that times out in this step succeeds, because
// every outcome is committed. A drain that times out while emitters still run fails.
func TestDrainSucceedsIfOnlyTheHandoverTimesOut(t *testing.T) {
	const drain, leave = time.Second, 125 * time.Millisecond
	for name, test := range map[string]struct {
		atRest, done, ends time.Duration
		fails              bool
	}{
		"in time":                 {atRest: 100 * time.Millisecond, done: 200 * time.Millisecond, ends: 200 * time.Millisecond},
		"while it is given away":  {atRest: 950 * time.Millisecond, done: 1050 * time.Millisecond, ends: 1050 * time.Millisecond},
		"while an emitter runs":   {atRest: 1010 * time.Millisecond, done: 1020 * time.Millisecond, ends: drain, fails: true},
		"while another loop runs": {atRest: 100 * time.Millisecond, done: time.Hour, ends: drain + leave, fails: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), drain)
				defer cancel()
				after := func(d time.Duration) <-chan struct{} {
					c := make(chan struct{})
					time.AfterFunc(d, func() { close(c) })
					return c
				}

				began := time.Now()
				err := waitLoops(ctx, after(test.atRest), after(test.done), leave)
				require.Equal(t, test.fails, err != nil, err)
				require.Equal(t, test.ends, time.Since(began))
			})
		})
	}
}

// The phases of a drain fit into it one after the other, however short it is.
func TestThePhasesOfADrainFitIntoIt(t *testing.T) {
	for _, drain := range []time.Duration{time.Second, 3 * time.Second, 10 * time.Second, 30 * time.Second, time.Hour} {
		require.LessOrEqual(t, max(uploadTimeout(drain), webhookTimeout(drain))+emitterGrace(drain)+emitterFlush(drain)+leaveTimeout(drain), drain, drain)
	}
}
