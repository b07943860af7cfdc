package chain

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
	"penstock/internal/calendar"
)

// stepClocks commits a correction of the calendar a minute from now.
func (h *harness) stepClocks(step time.Duration) {
	h.Advance(time.Minute)
	now := h.Now().UnixNano()
	h.Commit(command.Calendar{Stamp: now, Wall: h.Machine.Calendar().CurrentTime(now).Add(step).UnixNano()})
}

// mistake commits an entry a minute from now. It returns the entry's calendar time, and the index before it.
func (h *harness) mistake() (at time.Time, lastGood uint64) {
	h.Advance(time.Minute)
	lastGood = h.Applied()
	h.Send("orders", "")
	return h.Machine.Calendar().Time(h.Machine.Stamp()), lastGood
}

func TestBeforeFindsARecordedTimeAfterAnyNumberOfCorrections(t *testing.T) {
	for _, step := range []time.Duration{3 * time.Hour, -3 * time.Hour} {
		t.Run(step.String(), func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, h *harness) {
				h.step()
				h.traffic(3)
				at, lastGood := h.mistake()

				// After a step backwards, this full backup has an earlier time than the mistake that it contains.
				h.stepClocks(step)
				h.traffic(3)
				h.uploadLog()
				h.takeFull()
				h.requireRestores(Request{Before: at}, lastGood)

				for range calendar.MaxCorrections {
					h.stepClocks(step)
					h.uploadLog()
				}
				h.requireRestores(Request{Before: at}, lastGood)
			})
		})
	}
}

func TestBeforeEndsAtTheCorrectionThatSkippedItsTime(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		h.step()
		h.traffic(3)
		h.stepClocks(time.Hour)
		corrected, skipped := h.Applied(), h.Now().Add(30*time.Minute)
		h.traffic(3)
		h.uploadLog()

		_, repeated := h.requireRestores(Request{Before: skipped}, corrected).Repeated()
		require.False(t, repeated)
	})
}

func TestBeforeTakesTheFirstOccurrenceOfATimeAndReportsTheSecond(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *harness) {
		h.step()
		h.traffic(3)
		at, lastGood := h.mistake()

		h.stepClocks(-4 * time.Minute)
		h.traffic(2)
		h.uploadLog()
		beforeSecond := h.Applied()
		h.traffic(3)
		h.uploadLog()

		later, repeated := h.requireRestores(Request{Before: at}, lastGood).Repeated()
		require.True(t, repeated)
		require.Equal(t, beforeSecond, later.Index)
	})
}
