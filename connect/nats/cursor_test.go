package nats

import (
	"log"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/stretchr/testify/require"

	"penstock/connect/internal/suite"
	"penstock/plugin"
)

// openCursor returns a cursor of the stream S without a consumer, so that the test decides which messages arrive.
func (s *server) openCursor(next uint64, skipGap bool) *cursor {
	config, err := parseSource(suite.Instance(s.t, s.config(nil)))
	require.NoError(s.t, err)
	opened, err := config.connect(s.t.Context(), config.check)
	require.NoError(s.t, err)
	s.t.Cleanup(opened.conn.Close)

	req := &plugin.OpenSourceRequest{Offsets: []*plugin.Offset{{Partition: "S", Position: next}}, SkipGap: skipGap}
	c, err := newCursor(s.t.Context(), opened, config, req)
	require.NoError(s.t, err)
	return c
}

// arrivalsOf returns the cursor's next batch, which has the given stream sequences.
func arrivalsOf(c *cursor, seqs ...uint64) []arrival {
	var arrivals []arrival
	for i, seq := range seqs {
		pair := nats.SequencePair{Consumer: c.received + 1 + uint64(i), Stream: seq}
		arrivals = append(arrivals, arrival{meta: &nats.MsgMetadata{Sequence: pair}})
	}
	return arrivals
}

func TestAGapNamesTheMessagesThatAreDroppedWithTheirBatch(t *testing.T) {
	s := startServer(t, suite.Map{"max_msgs": 3})
	s.must("s.a", "1", "2", "3")
	c := s.openCursor(1, false)
	require.NoError(t, c.advance(t.Context(), arrivalsOf(c, 1)))

	s.must("s.a", "4", "5", "6", "7", "8")
	err := c.advance(t.Context(), arrivalsOf(c, 2, 3, 6))
	require.True(t, plugin.IsGap(err))
	require.ErrorContains(t, err, "sequences 2 to 5 were removed")
}

func TestASkipLogsEverySequenceThatItPassesOver(t *testing.T) {
	s := startServer(t, suite.Map{"max_msgs": 2})
	s.must("s.a", "1", "2", "3", "4", "5")

	var logged strings.Builder
	defer log.SetOutput(log.Writer())
	log.SetOutput(&logged)

	c := s.openCursor(2, true)
	require.Contains(t, logged.String(), "from=2 to=3")

	// The stream removes more messages before the first one arrives.
	s.must("s.a", "6", "7")
	require.NoError(t, c.advance(t.Context(), arrivalsOf(c, 6, 7)))
	require.Contains(t, logged.String(), "from=4 to=5")
	require.Equal(t, 2, strings.Count(logged.String(), "\n"))
}
