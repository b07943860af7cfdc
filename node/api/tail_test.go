package api

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/limit/semaphore"
	"penstock/internal/spec"
	"penstock/internal/testkit/bubble"
	"penstock/node/internal/testbed"
	"penstock/node/storage/logread"
)

type tailed struct {
	ids                  []string
	next, first, applied string
	bytes                int
}

func (a response) page() tailed {
	a.t.Helper()
	require.Equal(a.t, 200, a.code, a.body)
	require.Equal(a.t, "application/x-ndjson", a.header.Get("Content-Type"))
	out := tailed{next: a.header.Get("Penstock-Next"), first: a.header.Get("Penstock-First"), applied: a.header.Get("Penstock-Applied"), bytes: len(a.body)}
	for line := range strings.Lines(a.body) {
		var e struct {
			ID      string `json:"id"`
			Index   int    `json:"penstockindex"`
			Ordinal int    `json:"penstockordinal"`
		}
		require.NoError(a.t, json.Unmarshal([]byte(line), &e), line)
		require.NotZero(a.t, e.Index)
		out.ids = append(out.ids, e.ID)
	}
	return out
}

func (s *surface) tail(query string) tailed {
	s.t.Helper()
	return s.get("/v1/channels/orders/events" + query).page()
}

// damagedLog cannot read one entry.
type damagedLog struct {
	logread.Log
	at uint64
}

func (l damagedLog) GetLog(index uint64, out *raft.Log) error {
	if index == l.at {
		return errors.New("damaged")
	}
	return l.Log.GetLog(index, out)
}

// Only the request that starts at the unreadable entry fails. The events before and after it can be read.
func TestAPageEndsBeforeAnEntryThatCannotBeRead(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	for i := range 6 {
		s.Send("orders", fmt.Sprint(i))
	}

	third, err := event.ParsePosition(s.tail("?limit=3").next)
	require.NoError(t, err)
	at := third.Index + 1 // where the fourth lies, or an entry before it
	if third.Ordinal == 0 {
		at = third.Index
	}
	s.rewire(func(d *Deps) { d.Reader = logread.New(damagedLog{s.Log, at}, s.Machine, 1<<20) })

	p := s.tail("")
	require.Equal(t, []string{"0", "1", "2"}, p.ids)
	require.Equal(t, fmt.Sprint(at)+".0", p.next)

	require.Equal(t, 500, s.get("/v1/channels/orders/events?from="+p.next).code)
	require.NotEmpty(t, s.tail(fmt.Sprintf("?from=%d", at+1)).ids)
}

// shrinkingLog loses its entries below first once it has been asked for its first index, as when the only member that has
// them goes down.
type shrinkingLog struct {
	logread.Log
	first uint64
	asked atomic.Bool
}

func (l *shrinkingLog) FirstIndex() (uint64, error) {
	if l.asked.Swap(true) {
		return l.first, nil
	}
	return l.Log.FirstIndex()
}

func TestAPageReportsTheEventsThatWentMissingDuringItsRequest(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	s.Send("orders", "old")
	last, _ := s.Machine.Applied()
	s.Send("orders", "new")
	s.rewire(func(d *Deps) { d.Reader = logread.New(&shrinkingLog{Log: s.Log, first: last + 1}, s.Machine, 1<<20) })

	response := s.get("/v1/channels/orders/events")

	require.NotContains(t, string(response.body), `"old"`)
	require.Contains(t, string(response.body), `"new"`)
	require.Regexp(t, fmt.Sprintf(`^\d+-%d$`, last), response.header.Get("Penstock-Missing"))
}

func TestPagesOfAnySizeShowEveryEventOnce(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	other := orders()
	other.Name = "other"
	s.Put(other)

	var want []string
	for i := range 6 {
		ids := []string{fmt.Sprint(i, "a"), fmt.Sprint(i, "b"), fmt.Sprint(i, "c")}
		s.Commit(s.Request("orders", ids[:2]...), s.Request("other", "x"), s.Request("orders", ids[1:]...)) // "b" twice
		want = append(want, ids...)
		s.Send("other", fmt.Sprint("y", i))
	}

	for _, limit := range []int{1, 2, 3, 4, 5, 7, 17, 18, 19, 1000} {
		var got []string
		next := "1"
		for pages := 0; ; pages++ {
			require.Less(t, pages, 40, "paging with limit %d must end", limit)
			p := s.tail(fmt.Sprintf("?from=%s&limit=%d", next, limit))
			require.LessOrEqual(t, len(p.ids), limit)
			got, next = append(got, p.ids...), p.next
			if len(p.ids) == 0 {
				break
			}
		}

		require.Equal(t, want, got, "limit %d", limit)
		applied, _ := s.Machine.Applied()
		require.Equal(t, event.Position{Index: applied + 1}.String(), next)
	}
}

func TestAPageEndsWithinItsBytes(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Put(orders())

		const events, size = 14, 700_000 // 10 MB in all, as base64 a third more
		for i := range events {
			e := testbed.Event(fmt.Sprint(i))
			e.DataKind, e.Data = event.DataBinary, []byte(strings.Repeat("\x00", size))
			s.Commit(s.RequestOf("orders", e))
		}

		var got []string
		for next, pages := "1", 0; ; pages++ {
			p := s.tail("?from=" + next)
			require.LessOrEqual(t, p.bytes, maxTailBytes)
			got, next = append(got, p.ids...), p.next
			if len(p.ids) == 0 {
				break
			}
			require.Less(t, pages, events)
		}
		require.Len(t, got, events)
	})
}

func TestOversizedEventGetsItsOwnPage(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Put(orders())
		big := testbed.Event("big")
		big.DataKind, big.Data = event.DataText, []byte(strings.Repeat("x", maxTailBytes))
		s.Commit(s.RequestOf("orders", testbed.Event("a")))
		s.Commit(s.RequestOf("orders", big))
		s.Commit(s.RequestOf("orders", testbed.Event("b")))

		p := s.tail("?from=1")
		require.Equal(t, []string{"a"}, p.ids)
		p = s.tail("?from=" + p.next)
		require.Equal(t, []string{"big"}, p.ids)
		p = s.tail("?from=" + p.next)
		require.Equal(t, []string{"b"}, p.ids)
	})
}

func TestTailWithoutFromBeginsAtTheFirstReadableIndex(t *testing.T) {
	s := newSurface(t)
	c := orders()
	c.Retention.Keep = 60e9
	s.Put(c)
	s.Send("orders", "old")
	s.Advance(time.Hour)
	s.Send("orders", "new")
	s.Commit(command.Tick{})
	horizon := s.Machine.Horizon()
	require.Greater(t, horizon, uint64(2))

	p := s.get("/v1/channels/orders/events?from=1").problem(410, "gone")
	require.Equal(t, horizon, p.First)
	all := s.tail("")
	require.Equal(t, []string{"new"}, all.ids)
	require.Equal(t, strconv.FormatUint(horizon, 10), all.first)
	require.Equal(t, all, s.tail("?from=0"))
}

// carriedOrders sends the events, carries those with the given numbers, and cuts the log behind them all.
func carriedOrders(s *surface, ids []string, seqs ...uint64) (at []event.Position) {
	c := orders()
	c.Emitters = []spec.Emitter{hook("out")}
	channel := s.Put(c).Index
	for _, id := range ids {
		s.Send("orders", id)
	}
	last, _ := s.Machine.Applied()
	for _, seq := range seqs {
		require.NoError(s.t, s.deps.Reader.Numbered(s.t.Context(), channel, seq, last, nil, func(n logread.Numbered) bool {
			var events event.Joiner
			require.NoError(s.t, events.Add(n.Request.Request, n.I))
			span := command.Span{Position: n.Position(), Count: 1, Stamp: n.Request.StampOf(n.I)}
			s.Commit(command.Carry{ChannelIndex: channel, First: seq, Spans: []command.Span{span}, Body: events.Encode(channel)})
			at = append(at, n.Position())
			return false
		}))
	}
	s.Log.(*testbed.MemLog).DropBefore(last + 1)
	s.rewire(func(d *Deps) { d.Reader = logread.New(s.Log, s.Machine, 1<<20) }) // with an empty cache
	return at
}

func TestAReaderAtACarriedEventIsToldThatLaterEventsAreDeleted(t *testing.T) {
	s := newSurface(t)
	at := carriedOrders(s, []string{"a", "b", "c"}, 1, 3)
	s.get("/v1/channels/orders/events?from="+at[0].String()).problem(410, "gone")
}

func TestAReadWithoutFromPagesThroughTheCarriedEvents(t *testing.T) {
	s := newSurface(t)
	carriedOrders(s, []string{"a", "b", "c", "d"}, 1, 3, 4)
	s.Send("orders", "e")
	page := tailed{next: "0"}
	for _, id := range []string{"a", "c", "d", "e"} {
		page = s.tail("?limit=1&from=" + page.next)
		require.Equal(t, []string{id}, page.ids)
	}
}

// A client can reach the applied index even if the last entries are Raft's own.
func TestTheEndOfTheLogIsReachedBehindEntriesWithoutCommands(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	s.Send("orders", "a")
	s.Noop()
	s.Noop()
	end := s.Applied()
	p := s.tail("?from=1")
	require.Equal(t, []string{"a"}, p.ids)
	require.Equal(t, fmt.Sprint(end), p.applied)
	require.Equal(t, event.Position{Index: end + 1}.String(), s.tail("?from="+p.next).next)
	var l apitype.Ledger
	s.get("/v1/channels/orders/ledger").ok(&l)
	require.Equal(t, end, l.AppliedIndex)

	// Again, starting after those entries.
	for range 3 {
		s.Noop()
		p = s.tail("?wait=1ms&from=" + event.Position{Index: s.Applied()}.String())
		require.Equal(t, event.Position{Index: s.Applied() + 1}.String(), p.next)
	}
}

func TestTailKeepsAFuturePosition(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	s.Send("orders", "a")
	for _, from := range []string{"100.5", "18446744073709551615.7"} {
		p := s.tail("?from=" + from)
		require.Empty(t, p.ids)
		require.Equal(t, from, p.next)
	}
}

func TestTailRejectsRequestsThatItCannotServe(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	for _, q := range []string{"from=x", "from=1.x", "from=-1", "limit=0", "limit=10001", "limit=x", "wait=5", "wait=-1s"} {
		s.get("/v1/channels/orders/events?"+q).problem(400, "bad-request")
	}
	s.get("/v1/channels/none/events").problem(404, "no-such-channel")
	s.Send("orders", "a")
	s.Log.(*testbed.MemLog).BeforeRead = func(uint64) error { return errNotReady }
	s.get("/v1/channels/orders/events?from=1").problem(500, "internal")
}

// A scan that runs out of time returns a short page and the next position, and no error.
func TestLongScanReturnsShortPages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Put(orders())
		var want []string
		for i := range 22 {
			want = append(want, fmt.Sprint(i))
			s.Send("orders", fmt.Sprint(i))
		}
		s.Log.(*testbed.MemLog).BeforeRead = func(uint64) error { time.Sleep(maxTailScan / 8); return nil }

		var got []string
		next, pages := "1", 0
		for ; len(got) < len(want); pages++ {
			require.Less(t, pages, 10)
			before := time.Now()
			p := s.tail("?from=" + next)
			require.LessOrEqual(t, time.Since(before), maxTailScan+maxTailScan/8)
			require.NotEqual(t, next, p.next, "the position advances")
			got, next = append(got, p.ids...), p.next
		}

		require.Greater(t, pages, 2)
		require.Equal(t, want, got)
		require.Zero(t, s.api.pages.Held())
	})
}

// A waiting tail keeps scanning through a long stretch of other channels' events.
func TestWaitContinuesThroughALongScan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Put(orders())
		other := orders()
		other.Name = "other"
		s.Put(other)

		for i := range 20 {
			s.Send("other", fmt.Sprint(i))
		}
		s.Send("orders", "last")
		s.Log.(*testbed.MemLog).BeforeRead = func(uint64) error { time.Sleep(maxTailScan / 8); return nil }

		require.Equal(t, []string{"last"}, s.tail("?from=1&wait=60s").ids)
	})
}

func TestTailWaitsForTheNextEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Put(orders())
		other := orders()
		other.Name = "other"
		s.Put(other)

		applied, _ := s.Machine.Applied()
		log := s.Log.(*testbed.MemLog)
		got := make(chan tailed)
		begin := time.Now()
		go func() { got <- s.tail(fmt.Sprintf("?from=%d&wait=10s", applied+1)) }()

		synctest.Wait()
		require.Zero(t, s.api.pages.Held()+s.deps.Cores.Busy(), "a waiting tail holds no slot and no core")

		before := log.Reads()
		time.Sleep(time.Second)
		require.Equal(t, before, log.Reads(), "the tail does not read the log while nothing is applied")

		for range 100 {
			s.Send("other", fmt.Sprint(time.Now()))
			time.Sleep(time.Millisecond)
		}
		require.LessOrEqual(t, log.Reads()-before, 100, "each entry is read once")

		s.Send("orders", "a")
		p := <-got
		require.Equal(t, []string{"a"}, p.ids)
		require.Less(t, time.Since(begin), 2*time.Second)
	})
}

func TestAWaitEndsInTime(t *testing.T) {
	for name, end := range map[string]struct {
		query  string
		action func(*surface)
		after  time.Duration
	}{
		"at its end":      {"wait=3s", func(*surface) {}, 3 * time.Second},
		"at the longest":  {"wait=10h", func(*surface) {}, maxTailWait},
		"at once":         {"", func(*surface) {}, 0},
		"when it drains":  {"wait=50s", func(s *surface) { s.api.BeginDrain() }, 0},
		"while it drains": {"wait=50s", func(s *surface) { s.api.BeginDrain(); s.Send("other", "x") }, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSurface(t)
				s.Put(orders())
				other := orders()
				other.Name = "other"
				s.Put(other)

				applied, _ := s.Machine.Applied()
				begin, got := time.Now(), make(chan tailed)
				go func() { got <- s.tail(fmt.Sprintf("?from=%d&%s", applied+1, end.query)) }()
				synctest.Wait()

				end.action(s)
				p := <-got
				require.Empty(t, p.ids)
				require.NotEmpty(t, p.next)
				require.Equal(t, end.after, time.Since(begin).Truncate(100*time.Millisecond))
				require.NoError(t, s.api.WaitQuiet(context.Background()))
			})
		})
	}
}

// A response holds a page slot until its client has read it. Without a limit for each client, a consumer that opens many
// connections and never reads from them would lock all others out.
func TestOneClientGetsAtMostHalfOfThePageSlots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Put(orders())
		s.Send("orders", "a")

		// A slow client takes half of the slots and is refused another, while a second client can still read.
		for range maxPages / 2 {
			require.NoError(t, s.api.pages.Acquire(t.Context(), "slow"))
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.ErrorIs(t, s.api.pages.Acquire(ctx, "slow"), semaphore.ErrNoSlot)
		require.Equal(t, []string{"a"}, s.tail("?from=1").ids, "stalled clients do not lock a reading client out")

		// Further clients take the other half, one slot each, so now a request is rejected.
		for i := range maxPages / 2 {
			require.NoError(t, s.api.pages.Acquire(t.Context(), fmt.Sprint(i)))
		}
		s.get("/v1/channels/orders/events?from=1").problem(429, "overloaded")

		// A request succeeds if a slot is released while it waits.
		got := make(chan tailed)
		go func() { got <- s.tail("?from=1") }()
		synctest.Wait()
		s.api.pages.Release("slow")
		require.Equal(t, []string{"a"}, (<-got).ids, "the request waits for a slot")
	})
}

func TestTailSinceSkipsEarlierEvents(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	var times []time.Time
	for range 8 {
		s.Advance(25 * time.Second)
		s.Send("orders", "")
		times = append(times, s.Now().UTC())
	}
	for i, since := range times {
		require.Equal(t, len(times)-i, strings.Count(s.get(ordersPath+"?since="+since.Format(time.RFC3339Nano)).ok(nil).body, "\n"))
	}
	s.get(ordersPath+"?since=5m").problem(400, "bad-request")
}

func TestAPageAsAnArrayHasTheSameEventsAndTheSameNextPage(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	require.JSONEq(t, "[]", s.get("/v1/channels/orders/events.json").ok(nil).body)
	s.call("POST", "/v1/channels/orders/events", "{\n  \"text\": \"two\\nlines\"\n}", "Content-Type: application/json").ok(nil)
	s.call("POST", "/v1/channels/orders/events", batch("a", "b", "c"), batchType).ok(nil)
	for _, query := range []string{"?limit=1", "?limit=3", ""} {
		lines, array := s.get("/v1/channels/orders/events"+query), s.get("/v1/channels/orders/events.json"+query)
		require.JSONEq(t, "["+strings.ReplaceAll(strings.TrimSpace(lines.body), "\n", ",")+"]", array.body)
		require.Equal(t, lines.page().next, array.header.Get("Penstock-Next"))
	}
}

func TestAPageAsAnArrayCanBeSentToAnotherChannel(t *testing.T) {
	s := newSurface(t)
	other := orders()
	other.Name = "other"
	s.Put(orders())
	s.Put(other)
	s.call("POST", "/v1/channels/orders/events", batch("a", "b"), batchType).ok(nil)
	page := s.get("/v1/channels/orders/events.json").ok(nil).body
	s.call("POST", "/v1/channels/other/events.json", page, "Content-Type: text/plain").problem(415, "unsupported-media-type")
	s.call("POST", "/v1/channels/other/events.json", `{"order": 1}`, "Content-Type: application/json").problem(400, "bad-event")
	s.call("POST", "/v1/channels/other/events.json", page, "Content-Type: application/json; charset=utf-8").ok(nil)
	require.Equal(t, []string{"a", "b"}, s.get("/v1/channels/other/events").page().ids)
}
