package diagnose

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/emit"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/node/history"
)

func TestAnEmitterIsCatchingUpOnlyIfItsBacklogShrinksAndItsOldestEventGetsYounger(t *testing.T) {
	const step = 5 * time.Second
	for name, test := range map[string]struct {
		arriving, leaving int           // events per step
		ageChange         time.Duration // per step
		want              string
	}{
		"both improve":              {1, 2, -time.Second, apitype.Warning},
		"as many arrive as leave":   {2, 2, -time.Second, apitype.Critical},
		"the oldest event is stuck": {1, 2, step, apitype.Critical},
	} {
		withThree(t, emit.Status{}, func(t *testing.T, c *three) {
			sampler := &history.Sampler{
				Rings:   c.service.deps.Rings,
				Machine: c.Machine,
				Now:     c.Now,
				Current: func() bool { return true },
				Status:  func(context.Context, history.Series) (emit.Status, bool) { return emit.Status{}, false },
			}
			c.Send("orders", make([]string, 100)...)
			c.pass(time.Hour)

			age := 30 * time.Minute
			delivered := uint64(1) // the first event stays pending
			var finding apitype.Finding
			for range (trendWindow + time.Minute) / step {
				c.pass(step)
				c.Send("orders", make([]string, test.arriving)...)
				outcome := command.Outcome{First: delivered + 1, Last: delivered + uint64(test.leaving), Kind: delivery.Delivered}
				c.Report(c.Emitter("orders", "crm"), outcome)
				delivered = outcome.Last
				sampler.Sample(t.Context())

				age += test.ageChange
				c.ownerReports(emit.Status{RunsFor: time.Hour, Oldest: c.Now().Add(-age), OldestSeq: 1, ReadTo: 1000})
				finding = c.status(t, false).Findings[0]
			}

			require.Equal(t, string(emitterBehind), finding.Kind, name)
			require.Equal(t, test.want, finding.Severity, name)
		})
	}
}
