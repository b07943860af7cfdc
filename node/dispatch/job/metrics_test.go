package job

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/emit"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

func TestAttemptsOfAJobAreCounted(t *testing.T) {
	inVirtualTime(t, spec.OrderNone, 1, func(t *testing.T, h *harness) {
		h.finished(8, delivery.Dead, 503)
		h.reject(3, emit.Result{Class: delivery.ClassPermanent, Status: 422})
		h.start(command.JobStart{}, "e")
		h.finish(7, 1, 0, 0)

		families, err := h.registry.Gather()
		require.NoError(t, err)
		attempts, timed := map[string]float64{}, uint64(0)
		for _, f := range families {
			for _, m := range f.GetMetric() {
				switch n := m.GetCounter().GetValue(); {
				case f.GetName() == "penstock_emit_attempts_total" && n > 0:
					labels := m.GetLabel()
					attempts[labels[0].GetValue()+"/"+labels[1].GetValue()+" "+labels[2].GetValue()] = n
				case f.GetName() == "penstock_emit_attempt_seconds":
					timed += m.GetHistogram().GetSampleCount()
				}
			}
		}
		require.Equal(t, map[string]float64{"c/e replay_delivered": 7, "c/e replay_failed": 1}, attempts)
		require.EqualValues(t, 8, timed)
	})
}
