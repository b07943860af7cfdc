package api

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"reflect"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
)

// reached is a transport that notes the route of each request, and sends none.
type reached struct {
	mux      *http.ServeMux
	patterns map[string]bool
}

func (r reached) RoundTrip(q *http.Request) (*http.Response, error) {
	_, pattern := r.mux.Handler(q)
	r.patterns[pattern] = true
	return nil, errors.New("not sent")
}

func TestTheGoClientHasACallForEachRoute(t *testing.T) {
	s := newSurface(t)
	seen := reached{s.api.mux, map[string]bool{}}
	notForIt := regexp.MustCompile(`/inbound$|/events\.json$| /[^v]`) // for other services, generated clients and monitors
	c, err := client.New(client.Config{Addresses: []string{"n1:7070"}, Transport: seen})
	require.NoError(t, err)

	for _, method := range reflect.ValueOf(c).Methods() {
		if method.Type().NumIn() == 0 || method.Type().In(0) != reflect.TypeFor[context.Context]() {
			continue
		}
		for i, verb := range []string{"pause", "resume", "cancel"} { // some calls choose their route by a verb or a switch
			values := map[reflect.Type]any{reflect.TypeFor[context.Context](): t.Context(), reflect.TypeFor[string](): verb, reflect.TypeFor[bool](): i == 0}
			values[reflect.TypeFor[[]json.RawMessage]()] = []json.RawMessage{nil}
			var arguments []reflect.Value
			for in := range method.Type().Ins() {
				argument := reflect.Zero(in)
				if v, ok := values[in]; ok {
					argument = reflect.ValueOf(v)
				}
				arguments = append(arguments, argument)
			}
			method.Call(arguments)
		}
	}

	require.NotContains(t, seen.patterns, "", "a call leads to no route")
	for _, r := range s.api.routes {
		require.True(t, seen.patterns[r.pattern] || notForIt.MatchString(r.pattern), "no call leads to %s", r.pattern)
	}
}

// activeNode is the node that holds a bucket. As a member it has another name.
type activeNode struct{ Cluster }

func (activeNode) IsLeader() bool { return true }

func TestOnlyAProducerLearnsWhoRespondsAndWhoLeads(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	names := func(a response) string {
		return a.header.Get(apitype.HeaderNode) + " " + a.header.Get(apitype.HeaderLeader)
	}
	require.Equal(t, "n1 n2", names(s.call("POST", ordersPath, batch("a"), batchType).ok(nil)))
	require.Equal(t, "n1 n2", names(s.call("POST", ordersPath, "[", batchType)), "a rejection")
	s.rewire(func(d *Deps) { d.Cluster = activeNode{d.Cluster} })
	require.Equal(t, "n1 n1", names(s.call("POST", ordersPath, batch("b"), batchType).ok(nil)))

	s, _, _ = guarded(t)
	require.Equal(t, " ", names(s.call("POST", ordersPath, batch("a"), batchType)))
}
