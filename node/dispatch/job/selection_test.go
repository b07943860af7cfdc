package job

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// neverSent adds n events as poison without a verdict.
func (h *harness) neverSent(n int) {
	h.reason = delivery.ReasonNeverSent
	h.finished(n, delivery.Poison, 0)
}

// oddButThree selects the events 1 and 5 of six, and fails for 3.
func oddButThree(e *spec.Emitter) { e.Types, e.Filter = []string{"t.1"}, `6 / (int(data.id) - 3) != 0` }

func TestAJobDecidesPoisonWithThePresentFilter(t *testing.T) {
	inVirtualTime(t, spec.OrderTotal, 3, func(t *testing.T, h *harness) {
		h.neverSent(6)
		oddButThree(&h.channel.Emitters[0])
		h.Put(h.channel)
		h.start(command.JobStart{Force: true}, "e")
		h.finish(2, 1, 3, 0)
		require.Equal(t, []uint64{1, 5}, h.seqs())
		require.Contains(t, h.job().Failures[0].Reason, "division by zero; ignore_filter")
		ledger, _ := h.Machine.LedgerOf("c")
		row := ledger.Rows[0]
		require.Equal(t, []any{uint64(2), uint64(3), uint64(1), true}, []any{row.Delivered, row.Filtered, row.Poison, row.Balanced()})

		h.start(command.JobStart{Force: true, IgnoreFilter: true}, "e")
		h.finish(1, 0, 0, 0)
		require.Zero(t, h.openLetters())
	})
}

func TestAJobCopiesOnlyWhatTheOtherEmitterSelects(t *testing.T) {
	inVirtualTime(t, spec.OrderNone, 3, func(t *testing.T, h *harness) {
		h.finished(6, delivery.Dead, 400)
		other := spec.Emitter{Name: "other", Kind: spec.KindStdout}
		oddButThree(&other)
		h.channel.Emitters = append(h.channel.Emitters, other)
		h.Put(h.channel)
		h.start(command.JobStart{}, "other")
		h.finish(2, 4, 0, 0)
		require.ElementsMatch(t, []uint64{1, 5}, h.seqs())
		require.Contains(t, h.job().Failures[0].Reason, "--ignore-filter")
		require.Equal(t, 6, h.openLetters())
	})
}

func TestAJobOfTheLogObeysAFilterThatWasNarrowedAfterItsStart(t *testing.T) {
	inVirtualTime(t, spec.OrderNone, 1, func(t *testing.T, h *harness) {
		h.finished(6, delivery.Delivered, 200)
		h.start(command.JobStart{FromLog: true}, "e")
		oddButThree(&h.channel.Emitters[0])
		h.Put(h.channel)
		h.finish(2, 1, 3, 0)
		require.ElementsMatch(t, []uint64{1, 5}, h.seqs())
	})
}

func TestADeadLetterKeepsItsVerdictWhenTheFilterChanges(t *testing.T) {
	inVirtualTime(t, spec.OrderNone, 2, func(t *testing.T, h *harness) {
		h.finished(2, delivery.Dead, 400)
		h.channel.Emitters[0].Filter = "false"
		h.Put(h.channel)
		h.start(command.JobStart{}, "e")
		h.finish(2, 0, 0, 0)
	})
}
