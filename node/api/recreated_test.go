package api

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
)

// recreate deletes the channel orders, creates it again, and sends it an event.
func (s *surface) recreate(id string) {
	s.Commit(command.ChannelDelete{Name: "orders", Discard: true})
	s.Put(orders())
	s.Send("orders", id)
}

// A reader that waited on the old channel skipped the first events of the new one.
func TestAWaitingReaderSkipsNothingOfARecreatedChannel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Put(orders())
		s.Send("orders", "old")
		next := s.tail("?from=1").next

		got := make(chan response)
		begin := time.Now()
		go func() { got <- s.get("/v1/channels/orders/events?wait=60s&from=" + next) }()
		synctest.Wait()

		s.recreate("new")
		(<-got).problem(404, "no-such-channel")
		require.Less(t, time.Since(begin), time.Second, "not at the end of the wait")

		require.Equal(t, []string{"new"}, s.tail("?wait=60s&from="+next).ids, "the reader continues from its position")
	})
}

func TestAWaitEndsWithItsChannel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Put(orders())
		got := make(chan response)
		begin := time.Now()
		go func() { got <- s.get("/v1/channels/orders/events?wait=60s") }()
		synctest.Wait()
		s.Commit(command.ChannelDelete{Name: "orders", Discard: true})
		(<-got).problem(404, "no-such-channel")
		require.Less(t, time.Since(begin), time.Second)
	})
}

// The channel can be recreated between the lookup and a read by name.
func TestAResponseNeverMixesTwoChannelsWithOneName(t *testing.T) {
	for _, path := range []string{"/events?from=1", "/offsets"} {
		synctest.Test(t, func(t *testing.T) {
			s := newSurface(t)
			s.Put(orders())
			s.call("POST", ordersPath+"?source=s&offset=7:1", batch("old"), batchType).ok(nil)

			give := s.busyCores() // the channel is looked up, then the response waits to be made
			got := make(chan response)
			go func() { got <- s.get("/v1/channels/orders" + path) }()
			synctest.Wait()

			s.recreate("new")
			give()
			(<-got).problem(404, "no-such-channel")
		})
	}
}
