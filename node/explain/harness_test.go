package explain

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/emit"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/dispatch/deadletter"
	"penstock/node/dispatch/pending"
	"penstock/node/internal/testbed"
	"penstock/node/storage/logread"
)

type bed struct {
	*testbed.Bed
	t       *testing.T
	service *Service
}

func newBed(t *testing.T) *bed {
	b := testbed.New(t)
	return &bed{Bed: b, t: t, service: New(b.Machine, logread.New(b.Log, b.Machine, 1<<20), silentOwners{}, silentOwners{}, time.Now)}
}

type silentOwners struct{}

func (silentOwners) Inspect(context.Context, string, delivery.EmitterRef, uint64, uint64) (emit.Waiting, error) {
	return emit.Waiting{}, errors.New("no response")
}

func (silentOwners) DueOf(context.Context, pending.ID) (int64, bool) { return 0, false }

func (silentOwners) Attempts(context.Context, fsm.FailedDelivery) []deadletter.Attempt { return nil }

func orders() spec.Channel {
	return spec.Channel{Name: "orders", Semantics: spec.AtLeastOnce, Order: spec.OrderNone, Retention: spec.Retention{Keep: spec.Duration(time.Hour)}}
}

func hook(name string) spec.Emitter {
	return spec.Emitter{Name: name, Kind: spec.KindWebhook, Webhook: &spec.Webhook{URL: "http://127.0.0.1:1/"}}
}

func (s *bed) search(id string) (apitype.Explained, error) {
	return s.service.Event(s.t.Context(), Query{ID: id, MayConsume: func(string) bool { return true }})
}

// find returns the result of a search that may be incomplete.
func (s *bed) find(id string) apitype.Explained {
	s.t.Helper()
	out, err := s.search(id)
	require.NoError(s.t, err)
	return out
}

func (s *bed) requireNotFound(id string) {
	s.t.Helper()
	_, err := s.search(id)
	require.ErrorAs(s.t, err, new(*NotFoundError))
}

func (s *bed) explain(id string) []apitype.ExplainedEvent {
	s.t.Helper()
	out := s.find(id)
	require.False(s.t, out.Incomplete)
	return out.Events
}

// delivery returns the only delivery of the only event with that id.
func (s *bed) delivery(id string) apitype.Delivery {
	s.t.Helper()
	events := s.explain(id)
	require.Len(s.t, events, 1)
	require.Len(s.t, events[0].Deliveries, 1)
	return events[0].Deliveries[0]
}

// hooked is a bed with a channel of one webhook emitter, owned by n1.
func hooked(t *testing.T, change func(*spec.Channel)) (*bed, fsm.EmitterInfo) {
	s := newBed(t)
	c := orders()
	c.Emitters = []spec.Emitter{hook("billing")}
	if change != nil {
		change(&c)
	}
	s.Put(c)
	return s, s.Own(s.Emitter("orders", "billing"), "n1")
}

func outcome(kind delivery.Kind, seq uint64, at time.Time) command.Outcome {
	return command.Outcome{First: seq, Last: seq, Kind: kind, Attempts: 1, At: at.UnixNano()}
}

func failed(seq uint64, at time.Time, class delivery.Class) command.Outcome {
	o := outcome(delivery.Failed, seq, at)
	o.Class, o.Status, o.Reason = class, 503, "busy"
	return o
}
