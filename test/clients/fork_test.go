package clients

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
)

func TestAForkedPythonProducerSendsOnlyItsOwnEventsOnItsOwnConnection(t *testing.T) {
	systems.Only(t)
	inParallel(t, func(t *testing.T, fork string) {
		var peers sync.Map
		var sent, connections atomic.Int64
		s := newScripted(t, 1, func(c *call) {
			if _, known := peers.LoadOrStore(c.request.RemoteAddr, true); !known {
				connections.Add(1)
			}
			sent.Add(int64(len(c.ids)))
			c.commit()
		})

		bash(t, ".", fmt.Sprintf("ADDRESS=%s PYTHONPATH=../../client/python python3 -B testdata/fork.py %s", s.addresses[0], fork))

		// The parent sends two events, and each of its two children sends five.
		_, stored := s.seen()
		require.Len(t, stored, 12)
		require.EqualValues(t, 12, sent.Load(), "no event is sent twice")
		require.EqualValues(t, 3, connections.Load(), "each process keeps one connection")
	}, "with-hooks", "without-hooks")
}

func TestAnUnusedPythonProducerSurvivesAForkThatBypassesTheInterpreter(t *testing.T) {
	systems.Only(t)
	s := newScripted(t, 1, func(c *call) { c.commit() })

	bash(t, ".", fmt.Sprintf("ADDRESS=%s PYTHONPATH=../../client/python python3 -B testdata/prefork.py", s.addresses[0]))

	// The child sends 400 events, and then its parent sends one.
	_, stored := s.seen()
	require.Len(t, stored, 401)
}

func TestAPythonWorkerSendsItsBufferAtExitWithEveryStartMethod(t *testing.T) {
	systems.Only(t)
	inParallel(t, func(t *testing.T, method string) {
		s := newScripted(t, 1, func(c *call) { c.commit() })

		bash(t, ".", fmt.Sprintf("ADDRESS=%s PYTHONPATH=../../client/python python3 -B testdata/worker.py %s", s.addresses[0], method))

		_, stored := s.seen()
		require.Len(t, stored, 5)
	}, "fork", "forkserver", "spawn")
}
