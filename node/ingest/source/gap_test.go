package source

import (
	"bytes"
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
	"penstock/internal/spec"
	"penstock/internal/untrusted"
	"penstock/plugin"
)

// gap is reported only once by these tests, as by a restored server that then grows past the checkpoint.
func gap() error {
	return untrusted.Stored([]byte("the WAL ends early")).Quote(plugin.Gap(errors.New("refused")))
}

func TestASourceStaysAtAGapUntilAnOperatorDecides(t *testing.T) {
	for _, step := range []string{"open", "read"} {
		for _, skip := range []bool{false, true} {
			withRig(t, func(r *rig) {
				r.at(step, 1, gap)
				require.NotContains(r.t, r.run(time.Minute)[0].Error, "WAL", "only consumers read a plugin's words")

				r.consumer = true
				got := r.run(time.Minute)[0] // as after a restart
				require.Equal(r.t, stateFailing, got.State)
				require.Contains(r.t, got.Error, "records may be missing: the WAL ends early")
				require.Contains(r.t, got.Error, "penstock source skip c/in")
				require.NotZero(r.t, got.GapSince)
				require.Equal(r.t, 1, r.calls["open"])

				r.Commit(command.GapDecision{Source: r.info().Index, Revision: r.info().Revision, Skip: skip})
				got = r.run(time.Minute)[0]
				require.Equal(r.t, Health{State: stateRunning}, healthOf(got))
				require.EqualValues(r.t, 3, got.Accepted)
				require.Equal(r.t, skip, r.skipGap)

				r.run(time.Minute)
				require.False(r.t, r.skipGap, "one decision passes one gap")
			})
		}
	}
}

func TestASourceStaysAtAGapThatTheClusterCannotRecord(t *testing.T) {
	withRig(t, func(r *rig) {
		r.fault = func(step string) error {
			return map[string]error{"open": gap(), "propose": broken()}[step]
		}
		got := r.run(time.Minute)[0]
		require.Equal(r.t, stateFailing, got.State)
		require.Contains(r.t, got.Error, "records may be missing")
		require.Equal(r.t, 1, r.calls["open"])
	})
}

func TestAGapSurvivesAFailedAck(t *testing.T) {
	withRig(t, func(r *rig) {
		var reads, acks atomic.Int64
		r.fault = func(step string) error {
			if step == "read" && reads.Add(1) == 2 {
				return gap()
			}
			if step == "ack" && acks.Add(1) == 1 {
				time.Sleep(time.Second)
				return broken()
			}
			return nil
		}

		got := r.run(time.Minute)[0]
		require.True(r.t, r.info().Gap.Open, "%+v", got)
	})
}

func (r *rig) repoint() {
	sources := []spec.Source{{Name: "in", Plugin: spec.Plugin{Name: "other"}}}
	r.Put(spec.Channel{Name: "c", Semantics: spec.AtLeastOnce, Order: spec.OrderNone, Sources: sources})
}

func TestASkipEndsWithItsSpec(t *testing.T) {
	withRig(t, func(r *rig) {
		r.at("open", 1, gap)
		r.run(time.Minute)
		r.Commit(command.GapDecision{Source: r.info().Index, Revision: r.info().Revision, Skip: true})
		r.at("open", -1, broken)
		require.Equal(r.t, "the next start skips a gap; open: broken", r.run(time.Minute)[0].Error)
		r.repoint()
		r.at("open", 0, broken)
		r.run(time.Minute)
		require.True(r.t, r.info().Gap.Open)
	})
}

func TestAGapSurvivesAChangedSpec(t *testing.T) {
	withRig(t, func(r *rig) {
		r.at("open", 1, func() error { r.repoint(); return gap() })
		r.run(time.Minute)
		require.True(r.t, r.info().Gap.Open)
	})
}

func TestAGapIsRecordedAfterAnOutageAndWhileItsSourceStops(t *testing.T) {
	for _, stop := range []time.Duration{time.Minute, time.Second / 4} {
		withRig(t, func(r *rig) {
			var proposals atomic.Int64
			r.BeforePropose = func(ctx context.Context, _ []byte) error {
				if time.Sleep(time.Second / 2); stop == time.Minute && proposals.Add(1) < 3 {
					return broken()
				}
				return ctx.Err()
			}
			r.at("open", 1, gap)

			r.run(stop)
			require.True(r.t, r.info().Gap.Open, stop)
			require.Equal(r.t, 1, r.calls["open"])
		})
	}
}

func TestAGapWithALongTextIsRecorded(t *testing.T) {
	withRig(t, func(r *rig) {
		r.at("open", 1, func() error {
			return untrusted.Stored(bytes.Repeat([]byte("x"), command.MaxGapBytes+1)).Quote(plugin.Gap(broken()))
		})
		r.run(time.Minute)
		require.True(r.t, r.info().Gap.Open)
	})
}
