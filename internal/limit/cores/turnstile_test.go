package cores

import (
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

func TestTurnstileNeverMakesAFewBusyLoopsYield(t *testing.T) {
	turnstile := NewTurnstile(1)
	var tickets [loopsPerCore - 1]Ticket
	for i := range 1000 {
		turnstile.Pass(&tickets[i%len(tickets)])
	}
	require.EqualValues(t, 1, turnstile.round.Load())
}

func TestTurnstileLetsEveryLoopPassWhileTheOthersAreBlocked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const loops = 1001 // The last round stays incomplete.
		turnstile := NewTurnstile(2)
		passed := make(chan struct{}, loops)
		response := make(chan struct{})

		var running sync.WaitGroup
		for range loops {
			running.Go(func() {
				turnstile.Pass(new(Ticket))
				passed <- struct{}{}
				<-response
			})
		}

		synctest.Wait()
		require.Len(t, passed, loops)
		close(response)
		running.Wait()
	})
}
