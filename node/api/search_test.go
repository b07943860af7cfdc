package api

import (
	"fmt"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
	"penstock/node/search"
)

const searchPath = "/v1/channels/orders/search?"

func (s *surface) search(query string) (out apitype.SearchResult) {
	s.t.Helper()
	s.get(searchPath + query).ok(&out)
	return out
}

func idsFound(r apitype.SearchResult) string {
	var ids []string
	for _, e := range r.Events {
		ids = append(ids, e.ID)
	}
	return strings.Join(ids, " ")
}

// searchAll follows next to the end.
func (s *surface) searchAll(query string) (ids string, pages int) {
	s.t.Helper()
	for r := s.search(query); ; r = s.search(query + "&before=" + r.Next.String()) {
		if ids, pages = strings.TrimSpace(ids+" "+idsFound(r)), pages+1; r.Next.IsZero() {
			return ids, pages
		}
	}
}

func jsonEvent(id, eventType, subject, data string) event.Event {
	return event.Event{ID: id, Source: "/shop", Type: eventType, Subject: subject, DataKind: event.DataJSON, Data: []byte(data)}
}

// searchable runs a test in virtual time, with five events that are ten minutes apart, and a second channel.
func searchable(t *testing.T, test func(*testing.T, *surface)) {
	synctest.Test(t, func(t *testing.T) {
		s, other := newSurface(t), orders()
		other.Name = "other"
		s.Put(orders())
		s.Put(other)
		keyed := jsonEvent("d", "order.paid", "k1", `{"n":4}`)
		keyed.SetKey("k2")
		for _, e := range []event.Event{
			jsonEvent("a", "order.created", "k1", `{"n":1}`), jsonEvent("b", "order.paid", "k2", `{"n":"two"}`),
			jsonEvent("c", "orders", "", `{"n":3}`), keyed, jsonEvent("e", "user.left", "k1", `{}`),
		} {
			s.Advance(10 * time.Minute)
			s.Commit(s.RequestOf("other", e), s.RequestOf("orders", e, e)) // the retry is a duplicate
		}
		test(t, s)
	})
}

func TestASearchFindsTheEventsThatMeetAllCriteriaNewestFirst(t *testing.T) {
	searchable(t, func(t *testing.T, s *surface) {
		c := s.search("id=c").Events[0]
		for query, want := range map[string]string{
			"": "e d c b a", "type=order.paid": "d b", "type=order.*": "d b a", "key=k1": "e a", "key=k2": "d b", "id=b": "b", "id=none": "",
			"key=k1&type=order.*": "a", "filter=" + url.QueryEscape("data.n >= 3"): "d c",
			"since=2d": "e d c b a", "word=two": "b", "word=k1": "e d a", "word=c": "c", "field=n=3": "c", "since=15m": "e d", "until=15m": "c b a", "since=35m&until=5m": "d c b", "until=24h": "", "until=9999-01-01T00:00:00Z": "e d c b a",
			"since=" + c.AcceptedAt: "e d c", "until=" + c.AcceptedAt: "c b a", "before=" + c.Position.String(): "b a",
		} {
			r := s.search(query)
			require.Equal(t, want, idsFound(r), query)
			require.Zero(t, r.Next, query)
			require.Equal(t, r.FromIndex, r.ReachedIndex, query)
			require.False(t, r.PartlyDeleted, query)
			if !strings.HasPrefix(query, "before") {
				ids, _ := s.searchAll(query + "&limit=1")
				require.Equal(t, want, ids, "%s, page by page", query)
			}
		}

		d := s.search("id=d").Events[0]
		require.Equal(t, apitype.FoundEvent{
			Position:   apitype.Position{Index: c.Position.Index + 1, Ordinal: 1},
			AcceptedAt: "2026-01-02T03:44:05.007Z",
			ID:         "d",
			Source:     "/shop",
			Type:       "order.paid",
			Subject:    "k1",
			Key:        "k2",
			Size:       7,
			Preview:    `{"n":4}`,
		}, d)
	})
}

func TestASearchCountsTheEventsForWhichItsFilterFails(t *testing.T) {
	searchable(t, func(t *testing.T, s *surface) {
		r := s.search("filter=" + url.QueryEscape("data.n + 1 == 2"))
		require.Equal(t, "a", idsFound(r))
		require.Equal(t, 5, r.Examined)
		require.Equal(t, 1, r.FilterFailures)
		require.Equal(t, s.search("id=b").Events[0].Position, r.NewestFilterFailure.Position)
		require.NotEmpty(t, r.NewestFilterFailure.Reason)
	})
}

func TestABadSearchNamesItsParameter(t *testing.T) {
	searchable(t, func(t *testing.T, s *surface) {
		for _, query := range []string{
			"type=a*", "limit=0", "limit=501", "since=yesterday", "until=-1h", "until=2h&since=1h", "before=x", "before=0", "after=1.2",
			"field=n", "field==1", "emitter=nobody", "word=" + strings.Repeat("x", 257), "filter=1", "filter=" + strings.Repeat("x", 4097),
		} {
			name, _, _ := strings.Cut(query, "=")
			require.Regexp(t, "^"+name, s.get(searchPath+query).problem(400, "bad-request").Detail)
		}

		p := s.get(searchPath+"filter="+url.QueryEscape("true &&\n  nothing")).problem(400, "bad-request")
		require.Equal(t, "filter", p.Field)
		require.Equal(t, 2, p.Line)
		require.Equal(t, 3, p.Column)

		s.get("/v1/channels/none/search").problem(404, "no-such-channel")
	})
}

func TestAPollGetsEachNewEventOnceAndReadsNoOldEntry(t *testing.T) {
	searchable(t, func(t *testing.T, s *surface) {
		seen := s.search("limit=1").ToIndex
		s.Log.(*testbed.MemLog).BeforeRead = func(index uint64) error {
			require.Greater(t, index, seen)
			return nil
		}

		for _, ids := range [][]string{{}, {"f"}, {}, {"g"}} {
			s.Send("other", "")
			for _, id := range ids {
				s.Send("orders", id)
			}
			s.Send("other", "")

			r := s.search(fmt.Sprint("after=", seen))
			require.Equal(t, strings.Join(ids, " "), idsFound(r))
			require.Zero(t, r.Next)
			seen = r.ToIndex
		}

		require.Equal(t, seen+9, s.search(fmt.Sprint("stale=1&after=", seen+9)).ToIndex, "a node that is behind does not set the poll back")
	})
}

func TestASlowSearchRespondsInTimeWithItsProgress(t *testing.T) {
	for _, read := range []time.Duration{10 * time.Millisecond, time.Second} {
		synctest.Test(t, func(t *testing.T) {
			s := newSurface(t)
			s.Put(orders())
			for i := range 100 {
				s.Send("orders", fmt.Sprint(i))
			}
			s.Log.(*testbed.MemLog).BeforeRead = func(uint64) error { time.Sleep(read); return nil }

			began := time.Now()
			r := s.search("id=0")
			require.LessOrEqual(t, time.Since(began), 150*time.Millisecond+read)
			require.Empty(t, r.Events)
			require.Equal(t, r.Next.Index, r.ReachedIndex)
			require.EqualValues(t, r.ToIndex-r.ReachedIndex+1, r.Examined)
			require.Less(t, r.FromIndex, r.ReachedIndex)
			require.NotEmpty(t, r.ReachedAt)

			ids, pages := s.searchAll("id=0")
			require.Equal(t, "0", ids)
			require.Greater(t, pages, 4)
			require.Zero(t, s.deps.Cores.Busy())
		})
	}
}

func TestASearchWaitsForACore(t *testing.T) {
	searchable(t, func(t *testing.T, s *surface) {
		defer s.busyCores()()
		s.get(searchPath).problem(429, "overloaded")
	})
}

func TestASearchEndsItsPageBeforeADamagedEntryAndThenReportsIt(t *testing.T) {
	searchable(t, func(t *testing.T, s *surface) {
		applied, _ := s.Machine.Applied()
		s.Log.(*testbed.MemLog).BeforeRead = func(index uint64) error {
			if index == applied-2 {
				return errNotReady
			}
			return nil
		}
		r := s.search("")
		require.Equal(t, "e d", idsFound(r))
		s.get(searchPath+"before="+r.Next.String()).problem(500, "internal")
	})
}

func TestASearchFindsCarriedEventsAndSaysThatOthersAreDeleted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		at := carriedOrders(s, []string{"a", "b", "c"}, 1, 3)
		s.rewire(func(d *Deps) { d.Search = search.New(s.Machine, d.Reader, nil) })
		s.Send("orders", "d")

		r := s.search("")
		require.Equal(t, "d c a", idsFound(r))
		require.True(t, r.PartlyDeleted)
		require.Equal(t, at[1].Index+1, r.FirstIndex)
		require.Equal(t, at[0].Index, r.FromIndex)
		require.NotEmpty(t, r.HistoryFrom)

		s.Advance(time.Hour)
		require.False(t, s.search("since=1m").PartlyDeleted)

		ids, _ := s.searchAll("limit=1")
		require.Equal(t, "d c a", ids)
		require.False(t, s.search(fmt.Sprint("after=", r.FirstIndex)).PartlyDeleted)
	})
}

func TestAPageOfASearchStaysSmall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Put(orders())

		long := strings.Repeat("x", 4000)
		for i := range 100 {
			s.Commit(s.RequestOf("orders", jsonEvent(fmt.Sprint(i), long, long, `"`+strings.Repeat("ü", 5000)+`"`)))
		}
		binary := testbed.Event("binary")
		binary.DataKind, binary.Data = event.DataBinary, []byte{0xff, 0xfe}
		s.Commit(s.RequestOf("orders", binary))

		var r apitype.SearchResult
		require.Less(t, len(s.get(searchPath+"limit=500").ok(&r).body), 600<<10)
		require.NotZero(t, r.Next)

		require.Empty(t, r.Events[0].Preview)
		require.Equal(t, 2, r.Events[0].Size)
		require.Equal(t, `"`+strings.Repeat("ü", 99), r.Events[1].Preview)
		require.Equal(t, 10_002, r.Events[1].Size)
	})
}

// statesFound returns "id:state" for each delivery.
func statesFound(r apitype.SearchResult) string {
	var all []string
	for _, e := range r.Events {
		for _, d := range e.Deliveries {
			all = append(all, e.ID+":"+d.State)
		}
	}
	return strings.Join(all, " ")
}

func TestASearchShowsEachDeliveryStateAndSelectsByIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, em := hooked(t, nil)
		s.Send("orders", "a", "b")
		third := s.Send("orders", "c", "d")
		s.Send("orders", "e")

		dead := outcome(delivery.Dead, 3, s.Now())
		dead.Class, dead.Positions = delivery.ClassPermanent, []event.Position{{Index: third.Index}}
		require.Equal(t, command.OK, s.Report(em, outcome(delivery.Delivered, 1, s.Now()), dead, outcome(delivery.Delivered, 4, s.Now())))

		for query, want := range map[string]string{
			"": "e:pending d:delivered c:dead b:pending a:delivered", "id=c": "c:dead", "delivery=dead": "c:dead", "delivery=lost": "",
			"delivery=pending&emitter=billing": "e:pending b:pending", "delivery=delivered": "d:delivered a:delivered",
		} {
			require.Equal(t, want, statesFound(s.search(query)), query)
		}

		ids, _ := s.searchAll("delivery=delivered&limit=1")
		require.Equal(t, "d a", ids)

		require.Equal(t, s.search("id=a").Events[0].AcceptedAt, s.search("id=none").HistoryFrom)
	})
}

// filteredOrders has an emitter with a filter, which has selected and delivered only the second of three events.
func filteredOrders(t *testing.T) *surface {
	s, em := hooked(t, func(c *spec.Channel) {
		c.Emitters[0].Types, c.Emitters[0].Filter = []string{"order.*"}, "data.cents > 1000"
	})
	s.Commit(s.RequestOf("orders",
		jsonEvent("a", "order.paid", "", `{"cent":2000}`), jsonEvent("b", "order.paid", "", `{"cents":2000}`), jsonEvent("c", "user.left", "", `{}`)))
	s.Commit(command.Verdicts{Node: "n1", Items: []command.VerdictRange{{EmitterRef: em.EmitterRef, Epoch: em.Epoch, First: 1, Last: 3, Selected: []uint64{2}}}})
	require.Equal(t, command.OK, s.Report(em, outcome(delivery.Delivered, 2, s.Now())))
	return s
}

func TestASearchTellsFilteredEventsFromDeliveredOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := filteredOrders(t)
		require.Equal(t, "c:filtered b:delivered a:filtered", statesFound(s.search("")))
		require.Equal(t, "b:delivered", statesFound(s.search("delivery=delivered")))
		require.Equal(t, "c:filtered a:filtered", statesFound(s.search("delivery=filtered")))
	})
}

func TestExplainNamesTheFilterAndTheMissingField(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := filteredOrders(t)
		require.Equal(t, `nothing: the event has no field "cents", so it does not match the filter data.cents > 1000`, s.delivery("a").Next)
		require.Equal(t, `nothing: its type "user.left" is not among the emitter's types (order.*)`, s.delivery("c").Next)
	})
}

func TestExplainDoesNotBlameAFilterThatCameAfterTheEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := filteredOrders(t)
		c := orders()
		c.Emitters = []spec.Emitter{hook("billing")}
		c.Emitters[0].Filter = "data.total > 1000"
		s.Put(c)
		require.Contains(t, s.delivery("a").Next, "its types or filter have changed since")
	})
}

func TestExplainTakesAPositionAndSaysWhereTheHistoryEnds(t *testing.T) {
	searchable(t, func(t *testing.T, s *surface) {
		var out apitype.Explained
		s.get("/v1/events/" + s.search("id=c").Events[0].Position.String()).ok(&out)
		require.Len(t, out.Events, 1)
		require.Equal(t, "orders", out.Events[0].Channel)
		require.Equal(t, "c", out.Events[0].ID)
		require.Regexp(t, `went back to 2026-\S+, where the history ends`, s.get("/v1/events/999.0").problem(404, "not-found").Detail)
	})
}

func TestASearchByAFieldRespondsAfterAFewReadsHoweverLongTheLogIs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := hooked(t, nil)
		for i := range 1000 {
			s.Commit(s.RequestOf("orders", jsonEvent(fmt.Sprint("e", i), "t", "", fmt.Sprintf(`{"order":%d}`, i))))
		}

		log := s.Log.(*testbed.MemLog)
		log.BeforeRead = func(uint64) error { time.Sleep(10 * time.Millisecond); return nil }

		before := log.Reads()
		r := s.search("field=order=0")
		require.LessOrEqual(t, log.Reads()-before, 16)
		require.NotEmpty(t, r.ReachedAt)

		ids, _ := s.searchAll("field=order=0")
		require.Equal(t, "e0", ids)
	})
}

func TestATailHasTheTimeOfAcceptanceOnRequest(t *testing.T) {
	searchable(t, func(t *testing.T, s *surface) {
		want := `"penstockaccepted":"` + s.search("id=a").Events[0].AcceptedAt + `"`
		require.Contains(t, s.get(ordersPath+"?accepted=1").ok(nil).body, want)
		require.NotContains(t, s.get(ordersPath).ok(nil).body, "penstockaccepted")
	})
}

func TestASearchSaysWhetherAnyEventHasItsField(t *testing.T) {
	searchable(t, func(t *testing.T, s *surface) {
		require.Nil(t, s.search("word=1").Field)
		require.Equal(t, &apitype.FieldReport{Compared: 5, Present: true}, s.search("field=n%3D99").Field)
		require.Equal(t, &apitype.FieldReport{Compared: 5, Similar: []string{"n"}}, s.search("field=order.n%3D1").Field)

		require.Equal(t, &apitype.FieldReport{Compared: 5, Name: "N", Similar: []string{"n"}}, s.search("filter=data.N%3D%3D1").Field)
		require.False(t, s.search("filter=data.n%3D%3D99").Field.Missing())
		require.False(t, s.search("field=x%3D1&key=nobody").Field.Missing(), "no event was compared")

		// The newest event lacks the field, and so does a page that has only that.
		newest := s.search("field=n%3D99&id=e")
		require.True(t, newest.Field.Missing())

		for _, other := range []apitype.SearchResult{s.search("field=n%3D99&id=a"), {Examined: 1}} {
			var all apitype.FieldReport
			for _, page := range []*apitype.SearchResult{&newest, &other, &newest} {
				all.Add(page)
			}
			require.False(t, all.Missing(), "one page has the field, or comes from an older node")
		}
	})
}
