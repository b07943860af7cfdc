package unauthenticated

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestAnIPv6NetworkIsOneAddress(t *testing.T) {
	for hostPort, want := range map[string]string{
		"[2001:db8::1]:1": "2001:db8::/64", "[2001:db8::2:3:4:5]:2": "2001:db8::/64", "[2001:db8:0:1::1]:1": "2001:db8:0:1::/64",
		"[fe80::1%eth0]:1": "fe80::/64", "192.0.2.1:1": "192.0.2.1", "[::ffff:192.0.2.1]:9": "192.0.2.1", "@": "unknown",
	} {
		require.Equal(t, want, Address(hostPort))
		require.False(t, IsLoopback(want))
	}
	for _, hostPort := range []string{"127.0.0.9:1", "[::1]:1", "[::ffff:127.0.0.1]:1"} {
		require.True(t, IsLoopback(Address(hostPort)), hostPort)
	}
}

var hello = []byte{recordHandshake}

// visit makes one request on a new TLS connection, and returns how long it waited.
func visit(b *Budget, address string, proves bool) (time.Duration, error) {
	began, a := time.Now(), b.Open(address)
	defer a.Close()
	if err := a.Received(hello); err != nil {
		return 0, err
	}
	err := a.Begin(false)
	if proves {
		MarkAuthenticated(With(context.Background(), a))
	}
	a.End()
	return time.Since(began), err
}

// flood runs do in n goroutines for d, and counts its successes. It runs meanwhile when the savings are used up.
func flood(n int, d time.Duration, do func(i int) error, meanwhile func()) time.Duration {
	var done atomic.Int64
	var wg sync.WaitGroup
	end := time.Now().Add(d)
	for i := range n {
		wg.Go(func() {
			for time.Now().Before(end) {
				if do(i) == nil && time.Now().Before(end) {
					done.Add(1)
				}
			}
		})
	}
	time.Sleep(d / 2)
	meanwhile()
	wg.Wait()
	return time.Duration(done.Load())
}

func TestUnauthenticatedCallersGetAnEighthOfTheCores(t *testing.T) {
	const n, d = 50, time.Second
	body, kept := make([]byte, 16<<10), [n]*Account{}
	for name, attack := range map[string]struct {
		price time.Duration
		do    func(b *Budget, i int) error
	}{
		"handshakes": {Handshake, func(b *Budget, i int) error { _, err := visit(b, fmt.Sprint(i), false); return err }},
		"requests":   {request, func(_ *Budget, i int) error { defer kept[i].End(); return kept[i].Begin(false) }},
		"bytes":      {16 << 10 * perByte, func(_ *Budget, i int) error { return kept[i].Received(body) }},
		"heavy work": {2 * maxTurn, func(_ *Budget, i int) error { return Spend(With(context.Background(), kept[i]), 2*maxTurn) }},
		"pipelined requests with a token": {request, func(_ *Budget, i int) error {
			defer MarkAuthenticated(With(context.Background(), kept[i]))
			return kept[i].Begin(true)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := NewBudget(2)
				for i := range kept {
					kept[i] = b.Open(fmt.Sprint(i))
				}

				used := attack.price * flood(n, d, func(i int) error { return attack.do(b, i) }, func() {})
				require.LessOrEqual(t, used, 2*(d+burst)/8)
				require.Greater(t, used, d/80)
			})
		})
	}
}

func TestCallersWithACredentialNeverUseTheBudgetUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(1)
		for range 2000 {
			_, err := visit(b, "shop", true)
			require.NoError(t, err)
		}
		require.Zero(t, b.Waited())
	})
}

func TestHonestCallersGetTheirTurnDuringAFlood(t *testing.T) {
	for name, test := range map[string]struct {
		addresses int
		from      string
		within    time.Duration
	}{
		"a new caller beside one address": {1, "new", 50 * time.Millisecond},
		"a new caller beside many":        {200, "new", 3 * time.Second},
		"a regular probe beside many":     {200, "kubelet", 600 * time.Millisecond},
		"a known sender beside many":      {200, "github", 50 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := NewBudget(2)
				_, err := visit(b, "github", true)
				require.NoError(t, err)
				_, err = visit(b, "kubelet", false)
				require.NoError(t, err)

				var waited time.Duration
				flood(200, 4*time.Second,
					func(i int) error { _, err := visit(b, fmt.Sprint(i%test.addresses), false); return err },
					func() { waited, err = visit(b, test.from, false) })

				require.NoError(t, err)
				require.Less(t, waited, test.within)
			})
		})
	}
}

// arrive starts a caller at every interval, whether or not the earlier ones have finished. stop waits for all of them.
func arrive(interval time.Duration, caller func(i int)) (stop func()) {
	var stopped atomic.Bool
	var callers sync.WaitGroup
	callers.Go(func() {
		for i := 0; !stopped.Load(); i++ {
			callers.Go(func() { caller(i) })
			time.Sleep(interval)
		}
	})
	return func() {
		stopped.Store(true)
		callers.Wait()
	}
}

// visitWithin connects as a producer that leaves after the timeout, which the node notices only after the handshake. It
// reports whether the producer was still there to authenticate.
func visitWithin(b *Budget, address string, timeout time.Duration) bool {
	began, a := time.Now(), b.Open(address)
	defer a.Close()
	if a.Received(hello) != nil || time.Since(began) > timeout {
		return false
	}

	MarkAuthenticated(With(context.Background(), a))
	return true
}

func TestImpatientProducersGetThroughAgainAfterAPause(t *testing.T) {
	for _, addresses := range []int{1, 16, 500} {
		t.Run(fmt.Sprint(addresses, " addresses"), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := NewBudget(2)
				addressOf := func(i int) string { return fmt.Sprint(i % addresses) }

				// These connections were opened and abandoned during the pause.
				for i := range 3000 {
					go visit(b, addressOf(i), false)
				}
				synctest.Wait()

				// Producers now connect about three times as fast as the budget could pay for without refunds.
				var timeouts atomic.Int64
				stop := arrive(1500*time.Microsecond, func(i int) {
					if !visitWithin(b, addressOf(i), 2*time.Second) {
						timeouts.Add(1)
					}
				})

				// The abandoned connections last for one wait, and the producers that they have delayed for another.
				time.Sleep(2 * maxWait)
				timeouts.Store(0)
				time.Sleep(time.Second)
				stop()
				require.Zero(t, timeouts.Load())
			})
		})
	}
}

// floodProxy opens connections without a credential from the address "proxy", twice as fast as two cores can pay for. It
// returns once their queue is as long as it gets.
func floodProxy(b *Budget) (stop func()) {
	stop = arrive(2500*time.Microsecond, func(int) { _, _ = visit(b, "proxy", false) })
	time.Sleep(2 * maxWait)
	return stop
}

func TestNewCallersBehindAFloodedProxySucceedWithRetries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(2)
		defer floodProxy(b)()

		const callers, attempts = 20, 30
		var succeeded atomic.Int64
		var running sync.WaitGroup
		for i := range uint64(callers) {
			running.Go(func() {
				jitter := rand.New(rand.NewPCG(i, 0))
				for range attempts {
					time.Sleep(time.Duration(jitter.Int64N(int64(time.Second))))
					if visitWithin(b, "proxy", 2*time.Second) {
						succeeded.Add(1)
						return
					}
				}
			})
		}

		running.Wait()
		require.EqualValues(t, callers, succeeded.Load())
	})
}

func TestEstablishedConnectionsBehindAFloodedProxyAreServedInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(2)
		var established [10]*Account
		for i := range established {
			established[i] = b.Open("proxy")
			require.NoError(t, established[i].Received(hello))
			established[i].End()
		}
		defer floodProxy(b)()

		// Each sends a webhook, which needs a turn before its signature can be checked.
		began := time.Now()
		served := make(chan int, len(established))
		for i, a := range established {
			go func() {
				if err := a.Received(make([]byte, 32<<10)); err != nil {
					t.Error(err)
				}
				served <- i
			}()
			synctest.Wait()
		}

		for i := range established {
			require.Equal(t, i, <-served)
		}
		require.Less(t, time.Since(began), 200*time.Millisecond)
	})
}

// The budget of 10,000 cores never runs out, like that of a machine that is slower than the prices say.
func TestAHeartbeatDoesNotWaitBehindUnauthenticatedCallersWhileTheBudgetHasSavings(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	const connections, pipelined = 100, 200
	b := NewBudget(10_000)

	var served atomic.Int64
	var wg sync.WaitGroup
	start := make(chan struct{})
	for range connections {
		wg.Go(func() {
			a := b.Open("192.0.2.1")
			defer a.Close()
			<-start
			for range pipelined {
				if err := a.Begin(true); err != nil {
					t.Error(err)
				}
				served.Add(1)
			}
		})
	}

	close(start)
	var longest int64
	for before := served.Load(); before < connections*pipelined; before = served.Load() {
		runtime.Gosched() // the heartbeat is ready to run
		longest = max(longest, served.Load()-before)
	}
	wg.Wait()

	require.Positive(t, longest)
	require.Less(t, longest, int64(pipelined), "requests that were served while one heartbeat waited")
}

func TestTheAdvanceOfAConnectionPaysOnlyForItsFirstRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(1)
		a := b.Open("192.0.2.1")
		defer a.Close()

		require.NoError(t, a.Received([]byte("POST")))
		b.book(burst) // a flood takes the savings

		require.NoError(t, a.Begin(false))
		debt := b.book(0)
		a.End()
		require.Less(t, b.book(0), debt, "the budget gets the rest of the advance back")
		require.Zero(t, b.Waited())

		require.NoError(t, a.Begin(true))
		require.Positive(t, b.Waited())
	})
}
