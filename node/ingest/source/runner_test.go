package source

import (
	"context"
	"log/slog"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/spec"
	"penstock/plugin/pluginv1"
)

func TestABatchWithTooManyPartitionsFailsItsSourceAndIsNotAcknowledged(t *testing.T) {
	withRig(t, func(r *rig) {
		many := record("a")
		for i := range 65_537 {
			many.Offsets = append(many.Offsets, &pluginv1.Offset{Partition: strconv.Itoa(i)})
		}
		s := r.play(many)
		r.at("start", -1, func() error { time.Sleep(time.Second); return nil })
		want := Health{State: stateFailing, Error: "commit: the channel cannot store more than 65,536 offsets", Failures: 1}
		require.Equal(r.t, want, healthOf(r.run(2500 * time.Millisecond)[0]), "and the gauges have ended with the process")
		require.Empty(r.t, s.acked)
	})
}

func TestASourceLogsEachNewStateOnceButLeavesFailuresToTheSupervisor(t *testing.T) {
	withRig(t, func(r *rig) {
		var log strings.Builder
		r.service.deps.Logger = slog.New(slog.NewTextHandler(&log, nil))
		r.at("open", 1, broken)
		time.AfterFunc(5*time.Second, func() { close(r.expired) })
		r.run(10 * time.Second)
		require.Regexp(r.t, `^.*"source running" channel=c source=in .*\n.*"source waiting" .* reason=".*lost contact.*\n$`, log.String())
	})
}

func TestANodeReportsAStartingSourceForItsChannelAndForAll(t *testing.T) {
	withRig(t, func(r *rig) {
		var got []string
		r.at("open", 1, func() error {
			for _, channel := range []string{"c", "", "other"} {
				got = append(got, r.service.HealthHere(channel)[r.info().Index].State)
			}
			return nil
		})
		r.run(time.Second)
		require.Equal(r.t, []string{stateStarting, stateStarting, ""}, got)
	})
}

// runsFor returns how long Run takes for the last source, if it is stopped after a minute.
func (r *rig) runsFor() time.Duration {
	ctx, cancel := context.WithTimeout(r.t.Context(), time.Minute)
	defer cancel()
	began, all := time.Now(), r.Machine.Sources()
	r.service.Run(ctx, all[len(all)-1])
	return time.Since(began)
}

func TestASourceProposesItsGapOnceAndThenWaitsUntilItIsStopped(t *testing.T) {
	withRig(t, func(r *rig) {
		r.at("open", 1, gap)
		require.Equal(r.t, time.Minute, r.runsFor())
		require.Equal(r.t, 1, r.calls["propose"])
	})
}

func TestACleanupKeepsTheSlotOfAnOlderSourceAndEndsOnceItsSourceIsForgotten(t *testing.T) {
	withRig(t, func(r *rig) {
		sources := []spec.Source{
			{Name: "in", Plugin: spec.Plugin{Name: "p", Config: spec.RawJSON(`{"slot":"a"}`)}},
			{Name: "later", Plugin: spec.Plugin{Name: "p", Config: spec.RawJSON(`{"heartbeat":"1s","slot":"a"}`)}},
		}
		for _, n := range []int{2, 1} {
			r.Put(spec.Channel{Name: "c", Semantics: spec.AtLeastOnce, Order: spec.OrderNone, Sources: sources[:n]})
		}
		require.Zero(r.t, r.runsFor())
		require.Zero(r.t, r.calls["cleanup"])
		require.Len(r.t, r.Machine.Sources(), 1)
	})
}
