package diagnose

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
)

func TestAnEmitterHasAFindingFromHalfOfItsWindow(t *testing.T) {
	const window = 8
	b := testbed.New(t)
	c := b.Put(spec.Channel{
		Name:      "c",
		Semantics: spec.AtLeastOnce,
		Order:     spec.OrderNone,
		Emitters: []spec.Emitter{
			{Name: "e", Kind: spec.KindStdout, Delay: spec.Duration(spec.MaxDelay)},
		},
	})
	v := &view{deps: &Deps{Machine: b.Machine}, readEvent: func(_, _ uint64) *apitype.FindingEvent { return nil }}
	e := &emitter{channel: &c, declared: &c.Spec.Emitters[0], ref: b.Emitter("c", "e").EmitterRef}
	e.OldestPending = v.now.Add(-time.Hour)

	var severities []string
	for range window {
		b.Send("c", "")
		e.Ledger.Accepted++
		e.Ledger.Pending++
		for _, f := range v.delayFindings(e, window) {
			require.True(t, windowFilling.is(f))
			severities = append(severities, f.Severity)
		}
	}
	require.Equal(t, []string{apitype.Warning, apitype.Warning, apitype.Warning, apitype.Warning, apitype.Critical}, severities)
}
