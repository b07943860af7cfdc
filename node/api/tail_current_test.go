package api

import (
	"context"
	"errors"
	"fmt"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/event"
	"penstock/internal/testkit/bubble"
	"penstock/node/internal/testbed"
)

// hangInReadIndex makes the node a follower that never catches up.
func (s *surface) hangInReadIndex() {
	s.DuringReadIndex = func(ctx context.Context) error {
		<-ctx.Done()
		return ctx.Err()
	}
}

func TestAnEmptyWaitFailsOnANodeThatIsCutOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Put(orders())
		s.Send("orders", "a")
		end := s.tail("").next
		s.ReadIndexError = errors.New("no leader within 3s")

		// The time in since is ahead of the event, so that page would advance although it is empty.
		later := s.Now().Add(time.Hour).UTC().Format(time.RFC3339)
		for _, form := range []string{ordersPath, ordersPath + ".json"} {
			for _, empty := range []string{"?from=" + end, "?since=" + later} {
				response := s.get(form + empty + "&wait=1s")
				require.Contains(t, response.problem(503, "no-leader").Detail, "another node")
				require.Empty(t, response.header.Get("Penstock-Next"))

				s.get(form + empty).ok(nil)
				s.get(form + empty + "&wait=0s").ok(nil)
			}
			require.Contains(t, s.get(form+"?wait=1s").ok(nil).body, `"id":"a"`)
		}
	})
}

func TestAnEmptyWaitReturnsTheEventsThatItsNodeHadMissed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Put(orders())
		s.lagBehind(func() { s.Send("orders", "a", "b") })

		missed := s.tail("?wait=1s")
		require.Equal(t, []string{"a", "b"}, missed.ids)

		s.ReadIndexCalls.Store(0)
		quiet := s.tail("?wait=1s&from=" + missed.next)
		require.Empty(t, quiet.ids)
		require.Equal(t, missed.next, quiet.next)
		require.EqualValues(t, 1, s.ReadIndexCalls.Load())
	})
}

func TestAnEmptyWaitConfirmsWithinTheTimeoutAndWithoutASlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Put(orders())
		s.hangInReadIndex()

		begin, got := time.Now(), make(chan response, 1)
		go func() { got <- s.get(ordersPath + "?wait=1s") }()
		time.Sleep(2 * time.Second)
		synctest.Wait()
		require.EqualValues(t, 1, s.ReadIndexCalls.Load())
		require.Zero(t, s.api.pages.Held()+s.deps.Cores.Busy())

		(<-got).problem(503, "no-leader")
		require.Equal(t, time.Second+s.api.timeout(), time.Since(begin))
	})
}

func TestAnEmptyWaitIsNotConfirmedAfterADrainOrTheEndOfTheInput(t *testing.T) {
	for _, cause := range []string{"drain", "end of input"} {
		// The wait lasts two seconds, so the node is asking its leader in the third.
		for after, wantCalls := range map[time.Duration]int64{time.Second: 0, 3 * time.Second: 1} {
			t.Run(fmt.Sprint(cause, " after ", after), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s := newSurface(t)
					s.Put(orders())
					s.hangInReadIndex()

					input, endInput := context.WithCancel(t.Context())
					defer endInput()
					if cause == "drain" {
						time.AfterFunc(after, s.api.BeginDrain)
					} else {
						time.AfterFunc(after, endInput)
					}

					r := httptest.NewRequestWithContext(WithInputEnd(t.Context(), input), "GET", "http://localhost"+ordersPath+"?wait=2s", nil)
					r.RemoteAddr = "127.0.0.1:5555"
					begin, w := time.Now(), httptest.NewRecorder()
					s.api.ServeHTTP(w, r)

					require.Equal(t, 200, w.Code, w.Body.String())
					require.NotEmpty(t, w.Header().Get("Penstock-Next"))
					require.Equal(t, after, time.Since(begin))
					require.Equal(t, wantCalls, s.ReadIndexCalls.Load())
				})
			})
		}
	}
}

// With a 503 instead, the reader would repeat the same part of the scan forever.
func TestAWaitThatRunsOutOfTimeKeepsTheProgressOfItsScan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Put(orders())
		for i := range 100 {
			s.Send("orders", fmt.Sprint(i))
		}
		s.Log.(*testbed.MemLog).BeforeRead = func(uint64) error { time.Sleep(maxTailScan / 7); return nil }

		page := s.tail("?wait=1s&since=" + s.Now().Add(time.Hour).UTC().Format(time.RFC3339))
		next, err := event.ParsePosition(page.next)
		require.NoError(t, err)
		require.Greater(t, next.Index, uint64(10))
		require.Less(t, next.Index, s.Applied())
	})
}

func TestAReaderLeavesANodeThatIsCutOff(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		lone, other := newSurface(t), newSurface(t)
		for _, s := range []*surface{lone, other} {
			s.Put(orders())
			s.Send("orders", "a")
		}
		lone.ReadIndexError = errors.New("no leader within 3s")

		// The other node has no leader at first either, as during an election.
		elected := time.Now().Add(time.Minute)
		other.DuringReadIndex = func(context.Context) error {
			if time.Now().Before(elected) {
				return errors.New("no leader within 3s")
			}
			other.Send("orders", "b", "c")
			return nil
		}

		c, err := client.New(client.Config{Addresses: []string{lone.serve().URL, other.serve().URL}, Transport: bubble.Client(t).Transport})
		require.NoError(t, err)
		defer c.Close()
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		defer cancel()

		var ids []string
		for e, err := range c.Events(ctx, "orders", client.TailOptions{Follow: true}) {
			require.NoError(t, err)
			if ids = append(ids, e.ID); len(ids) == 3 {
				break
			}
		}
		require.Equal(t, []string{"a", "b", "c"}, ids)
	})
}
