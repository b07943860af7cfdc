package job

import (
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

func TestAJobSkipsADeadLetterThatIsDiscardedAfterItWasRead(t *testing.T) {
	const lastLetter = 50

	for _, to := range []string{"e", "other"} {
		t.Run(to, func(t *testing.T) {
			inVirtualTime(t, spec.OrderTotal, 1, func(t *testing.T, h *harness) {
				h.addEmitter(spec.Emitter{Batch: spec.Batch{Events: 1}})
				h.finished(lastLetter, delivery.Dead, 400)

				// Pause the job when it has read the last letter, but has not sent it yet.
				h.start(command.JobStart{}, to)
				h.own()
				time.Sleep(400 * time.Millisecond)
				h.control(command.JobPaused)
				time.Sleep(time.Minute)
				require.NotContains(t, h.seqs(), uint64(lastLetter))

				id := uuid.New()
				h.Commit(command.AuditIntent{ID: id, Actor: "ops"}, command.Discard{EmitterRef: h.Emitter("c", "e").EmitterRef, Intent: id, Seqs: []uint64{lastLetter}})
				_, open := h.Machine.DeadLetterOf(h.Emitter("c", "e").EmitterRef, lastLetter)
				require.False(t, open)
				time.Sleep(time.Minute)

				h.control(command.JobRunning)
				time.Sleep(time.Minute)
				require.NotContains(t, h.seqs(), uint64(lastLetter))
				require.EqualValues(t, lastLetter-1, h.job().Delivered)
				require.EqualValues(t, 1, h.job().Skipped)
			})
		})
	}
}
