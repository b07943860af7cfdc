package api

import (
	"encoding/json"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/spec"
)

func TestCompareReportsAsAPutWouldAndChangesNothing(t *testing.T) {
	s := newSurface(t)
	withHeader := func(name, value string) spec.Channel {
		c, e := orders(), hook("billing")
		e.Webhook.Headers = map[string]string{"X-Key": value}
		c.Name, c.Emitters = name, []spec.Emitter{e}
		c.ApplyDefaults()
		return c
	}
	for _, name := range []string{"same", "redacted", "rotated"} {
		s.Put(withHeader(name, "hunter2"))
	}
	redacted := withHeader("redacted", "hunter2")
	specs := []json.RawMessage{
		specJSON(withHeader("same", "hunter2")), specJSON(redacted.Redacted()), specJSON(withHeader("rotated", "hunter3")),
		specJSON(withHeader("new", "hunter2")), json.RawMessage(`{"name":"same","unknown":1}`), json.RawMessage(`{}`),
		specJSON(withHeader("rotated", "hunter2")), // a second guess
	}
	request, err := json.Marshal(apitype.CompareRequest{Channels: specs})
	require.NoError(t, err)
	before := s.Applied()

	var out apitype.UnchangedChannels
	s.call("POST", "/v1/channels/compare", string(request)).ok(&out)
	require.Len(t, out.Unchanged, 2)
	for i, name := range []string{"same", "redacted"} {
		var put apitype.Applied
		s.call("PUT", "/v1/channels/"+name, string(specs[i])).ok(&put)
		require.Equal(t, put, out.Unchanged[i])
		require.NotContains(t, string(out.Unchanged[i].Spec), "hunter2")
	}
	require.Equal(t, before, s.Applied(), "no change and no audit record")
}

func TestOneRequestGivesAllLedgers(t *testing.T) {
	s := newSurface(t)
	var want []apitype.Ledger
	names := []string{"a", "b"}
	for _, name := range names {
		c := orders()
		c.Name, c.Emitters = name, []spec.Emitter{hook("billing")}
		s.Put(c)
		s.Send(name, "1")
	}

	for _, name := range names {
		var one apitype.Ledger
		s.get("/v1/channels/" + name + "/ledger").ok(&one)
		want = append(want, one)
	}

	var all apitype.LedgerList
	s.get("/v1/ledgers").ok(&all)
	require.Equal(t, want, all.Ledgers)
}

func TestExplainTakesAChannelAndATime(t *testing.T) {
	s := newSurface(t)
	other := orders()
	other.Name = "other"
	s.Put(orders())
	s.Put(other)
	s.Send("orders", "a")
	s.get("/v1/events/a?channel=orders&until=0s").ok(new(apitype.Explained))
	require.Empty(t, s.get("/v1/events/a?channel=other").problem(http.StatusNotFound, apitype.KindNotFound).SearchedBackTo)
	narrowed := s.get("/v1/events/a?channel=other&source=s&until=2020-01-02T15:04:05Z").problem(http.StatusNotFound, apitype.KindNotFound)
	require.Contains(t, narrowed.Detail, `no readable event in channel "other" from source "s" up to 2020-01-02T15:04:05Z has the id`)
	s.get("/v1/events/a?channel=none").problem(http.StatusNotFound, apitype.KindNoSuchChannel)
	s.get("/v1/events/a?until=yesterday").problem(http.StatusBadRequest, apitype.KindBadRequest)
}
