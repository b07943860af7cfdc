package unauthenticated

import (
	"context"
	"fmt"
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
