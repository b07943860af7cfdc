package retention

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestAStandbyLogsOnceThatItIsLateAndOnceThatItNoLongerIs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newErasingNode(t)
		var log strings.Builder
		s := &Standby{Deadline: Deadline(time.Hour), Machine: n.Machine, Log: n, Logger: slog.New(slog.NewTextHandler(&log, nil))}

		// A standby that starts late may only have to catch up.
		n.Advance(time.Hour + time.Minute)
		s.Check(n.Now())
		require.Empty(t, log.String())

		time.Sleep(standbyCatchUp)
		s.Check(n.Now())
		s.Check(n.Now())
		require.Equal(t, 1, strings.Count(log.String(), "has missed wal.max_age"))

		n.first = n.Applied() + 1
		s.Check(n.Now())
		s.Check(n.Now())
		require.Equal(t, 1, strings.Count(log.String(), "meets wal.max_age again"))
	})
}
