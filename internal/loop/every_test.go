package loop

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestEveryLogsTheFirstErrorAndTheRecovery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		ctx, stop := context.WithCancel(t.Context())
		defer stop()

		results := []error{nil, errors.New("first"), errors.New("second"), nil, nil, errors.New("third"), nil}
		Every(ctx, time.Second, slog.New(slog.NewTextHandler(&out, nil)), "tick", func(context.Context) (err error) {
			if len(results) == 0 {
				stop()
				return errors.New("caused by the stop")
			}
			err, results = results[0], results[1:]
			return err
		})

		var lines []string
		for line := range strings.Lines(out.String()) {
			_, rest, _ := strings.Cut(strings.TrimSpace(line), "level=")
			lines = append(lines, rest)
		}
		require.Equal(t, []string{
			`WARN msg="cannot tick" error=first`, `INFO msg="no longer failing to tick"`,
			`WARN msg="cannot tick" error=third`, `INFO msg="no longer failing to tick"`,
		}, lines)
	})
}

func TestTicksKeepTheirRhythmUntilTheContextEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 3500*time.Millisecond)
		defer cancel()
		start := time.Now()
		var at []time.Duration
		for range Ticks(ctx, time.Second) {
			at = append(at, time.Since(start))
			time.Sleep(300 * time.Millisecond)
		}
		require.Equal(t, []time.Duration{time.Second, 2 * time.Second, 3 * time.Second}, at)
		require.Equal(t, 3500*time.Millisecond, time.Since(start))
	})
}

func TestSleepOrWakeEndsAtTheSignal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s Signal
		start := time.Now()
		time.AfterFunc(time.Second, s.Fire)
		require.True(t, SleepOrWake(t.Context(), time.Hour, s.Wait()))
		require.Equal(t, time.Second, time.Since(start))
	})
}

// A leader that was deposed has nothing more to commit, but its cluster may still be down.
func TestAnIdleStepIsNeitherFailureNorRecovery(t *testing.T) {
	var out strings.Builder
	failures := Failures{Log: slog.New(slog.NewTextHandler(&out, nil)), Action: "commit"}
	for _, err := range []error{ErrIdle, errors.New("no majority"), ErrIdle, errors.New("no majority")} {
		failures.Note(t.Context(), err)
	}
	require.Equal(t, 1, strings.Count(out.String(), "\n"), out.String())
	require.Contains(t, out.String(), "no majority")
}
