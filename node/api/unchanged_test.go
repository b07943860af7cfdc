package api

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
)

// Putting an unchanged spec or deleting a missing channel gets the usual response. Neither writes a command or a
// record.
func TestUnchangedChannelIsNotWritten(t *testing.T) {
	s := newSurface(t)
	tr := &trail{}
	s.rewire(func(d *Deps) { d.Audit = tr })
	const spec = `{"semantics":"at-least-once","order":"none"}`
	var first, again map[string]any
	s.call("PUT", "/v1/channels/orders", spec).ok(&first)
	require.Equal(t, true, first["changed"])
	require.Len(t, tr.take(), 1)
	before := s.Applied()
	s.call("PUT", "/v1/channels/orders", spec).ok(&again)
	first["changed"] = false
	require.Equal(t, first, again)
	s.call("DELETE", "/v1/channels/bills", "").problem(404, "no-such-channel")
	s.call("POST", "/v1/channels/bills/events", batch("a"), batchType).problem(404, "no-such-channel")
	require.Equal(t, before, s.Applied())
	require.Empty(t, tr.take())
	s.call("PUT", "/v1/channels/orders", `{"semantics":"at-least-once","order":"key"}`).ok(&again)
	require.Equal(t, true, again["changed"])
	require.Len(t, tr.take(), 1)

	s.call("PUT", "/v1/cluster/dedup", `{"bound":"4MiB"}`).ok(nil)
	require.Len(t, tr.take(), 1)
	before = s.Applied()
	s.call("PUT", "/v1/cluster/dedup", `{"bound":"4MiB"}`).ok(nil)
	require.Equal(t, before, s.Applied())
	require.Empty(t, tr.take())
}

// A source offset at or below the channel's offset writes no entry.
func TestASourceOffsetThatIsKnownIsNotWrittenAgain(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())

	for _, x := range []struct {
		offset string
		writes uint64
	}{{"5:1", 1}, {"5:1", 0}, {"4:1", 0}, {"6:1", 1}, {"6:1:closed", 1}, {"6:1:closed", 0}, {"0:0", 0}} {
		before := s.Applied()
		s.call("POST", ordersPath+"?source=f&offset="+x.offset, "[]", batchType).ok(nil)
		require.Equal(t, x.writes, s.Applied()-before, x.offset)
	}

	before := s.Applied()
	s.call("POST", ordersPath+"?source=f&offset=6:1", batch("a"), batchType).ok(nil)
	require.Equal(t, before+1, s.Applied(), "events are written even with a known offset")
}

// A rejected read suggests ?stale=1 only on routes that accept it.
func TestARejectedReadSaysThatStaleHelps(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	s.ReadIndexError = errors.New("no leader within 3s")

	for _, path := range []string{"/v1/channels/orders/ledger", "/v1/channels/orders/offsets", "/v1/dlq", "/v1/events/x"} {
		require.Contains(t, s.get(path).problem(503, "no-leader").Hint, "?stale=1", path)
		require.NotContains(t, s.get(path).problem(503, "no-leader").Detail, "stale", "the console shows the detail")
		require.NotEqual(t, 503, s.get(path+"?stale=1").code, path)
	}

	require.Contains(t, s.get("/v1/channels/bills").problem(503, "no-leader").Hint, "?stale=1")
	s.get("/v1/channels").ok(nil)
	s.get("/v1/channels?stale=0").problem(503, "no-leader")
	s.get("/v1/channels/bills?stale=1").problem(404, "no-such-channel")
	s.get("/v1/channels/bills/ledger?stale=1").problem(404, "no-such-channel")

	require.NotContains(t, s.call("PUT", "/v1/channels/orders?dry_run=1", `{"semantics":"at-least-once","order":"none"}`).problem(503, "no-leader").Hint, "stale")
}
