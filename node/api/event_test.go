package api

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/node/explain"
	"penstock/node/internal/testbed"
)

func (s *surface) eventAt(position any, headers ...string) (out apitype.Event) {
	s.t.Helper()
	s.call("GET", fmt.Sprint(ordersPath, "/", position), "", headers...).ok(&out)
	return out
}

func TestAnEventByPositionIsExplainedAsByItsID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, em := hooked(t, nil)
		index := s.Send("orders", "a", "a", "", "b").Index // the dedup table does not know the third
		s.Send("orders", "c")
		require.Equal(t, command.OK, s.Report(em, outcome(delivery.Delivered, 2, s.Now())))
		for ordinal, id := range map[uint32]string{0: "a", 2: "made", 3: "b"} {
			got := s.eventAt(event.Position{Index: index, Ordinal: ordinal})
			require.Equal(t, s.explain(id)[0], got.ExplainedEvent)
			require.Equal(t, id == "made", got.Deliveries[0].State == "delivered", id)
		}
	})
}

func TestOnlyAConsumerOfTheChannelGetsTheEventItself(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := hooked(t, nil)
		index, _ := s.Commit(s.RequestOf("orders", jsonEvent("a", "order.paid", "k", `{"card":"<hush>"}`)))
		as := s.withEntries(map[string]string{
			"viewer": `allow: [viewer, "consumer:other"]`, "consumer": `allow: [viewer, "consumer:orders"]`,
		})

		var got apitype.Event
		require.NotContains(t, s.call("GET", fmt.Sprint(ordersPath, "/", index), "", as["viewer"]).ok(&got).body, "hush")
		require.Equal(t, "order.paid", got.Type)
		require.Empty(t, got.Key)
		require.Equal(t, 17, got.Size)

		require.Equal(t, "k", s.eventAt(index, as["consumer"]).Key)
		require.Equal(t, `{"specversion":"1.0","id":"a","source":"/shop","type":"order.paid","subject":"k","data":{"card":"<hush>"}}`,
			string(s.eventAt(index, as["consumer"]).CloudEvent))
	})
}

func TestAPositionWithoutAnEventOfTheChannelIsNotFound(t *testing.T) {
	s, other := newSurface(t), orders()
	other.Name = "other"
	s.Put(orders())
	s.Put(other)
	index, _ := s.Commit(s.Request("other", "a"), s.Request("orders", "a", "a"))
	for _, position := range []string{fmt.Sprint(index, ".0"), fmt.Sprint(index, ".2"), fmt.Sprint(index, ".3"), fmt.Sprint(index + 1), "0", "1"} {
		s.get(ordersPath+"/"+position).problem(404, "not-found")
	}
	s.get(ordersPath+"/x").problem(400, "bad-request")
	s.get(ordersPath+"/1?scan=5").problem(400, "bad-request")
}

func TestACarriedEventHasItsPositionAndADeletedOneIsGone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		at := carriedOrders(s, []string{"a", "b", ""}, 1, 3)
		s.rewire(func(d *Deps) { d.Explain = explain.New(s.Machine, d.Reader, d.Pending, d.DeadLetters, time.Now) })
		require.Equal(t, command.OK, s.Report(s.Own(s.Emitter("orders", "out"), "n1"), failed(3, s.Now(), delivery.ClassTransient)))
		got := s.eventAt(at[1])
		require.Equal(t, "made", got.ID)
		require.Equal(t, "pending", got.Deliveries[0].State)
		require.Equal(t, 503, got.Deliveries[0].LastAttempt().Status)
		require.Zero(t, s.eventAt(at[0]).Deliveries[0].Attempts)
		require.Equal(t, at[1].Index+1, s.get(fmt.Sprint(ordersPath, "/", at[0].Index+1)).problem(410, "gone").First)
	})
}

func TestALookupByPositionReturnsSoonAndGuessesNoOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, em := hooked(t, nil)
		at := event.Position{Index: s.Send("orders", "a").Index}
		for i := range 100 {
			s.Send("orders", fmt.Sprint(i))
		}
		require.Equal(t, command.OK, s.Report(em, outcome(delivery.Delivered, 1, s.Now())))

		s.Log.(*testbed.MemLog).BeforeRead = func(uint64) error { time.Sleep(7 * time.Millisecond); return nil }
		began := time.Now()
		require.Equal(t, "resolved", s.eventAt(at).Deliveries[0].State)
		require.Less(t, time.Since(began), 250*time.Millisecond)

		require.Equal(t, "delivered", s.eventAt(at.String() + "?scan=3s").Deliveries[0].State)
	})
}
