package ingest

import (
	"context"
	"errors"
	"log/slog"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"penstock/cluster"
	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/limit/cores"
	"penstock/internal/spec"
	"penstock/node/access"
	"penstock/node/internal/testbed"
)

var (
	orders   = spec.Channel{Name: "orders", Semantics: spec.AtLeastOnce, Order: spec.OrderNone}
	oneEvent = []event.Event{{ID: "a", Source: "/s", Type: "t"}}
)

func newService(t *testing.T) (*Service, *testbed.Bed, fsm.ChannelInfo) {
	bed := testbed.New(t)
	bed.Put(orders)
	ch, _ := bed.Machine.Channel(orders.Name)
	return New(Config{InFlight: 10, InFlightBytes: 1 << 20}, Deps{
		Machine: bed.Machine,
		Cluster: bed,
		Log:     bed.Log,
		Cores:   cores.New(1),
		MaxOpen: 1000,
		Metrics: prometheus.NewRegistry(),
		Logger:  slog.New(slog.DiscardHandler),
	}), bed, ch
}

// parsed is the Parser of a request whose events take nothing from the channel's defaults.
func parsed(events []event.Event) Parser {
	return func(event.Defaults) ([]event.Event, error) { return events, nil }
}

func TestOnlyProposalsWithAnUnknownOutcomeCountAsUnknown(t *testing.T) {
	s, bed, ch := newService(t)
	open, err := access.Open(access.Config{})
	require.NoError(t, err)

	for _, cause := range []error{
		&cluster.ProposeError{Outcome: cluster.NotCommitted}, &cluster.ProposeError{Outcome: cluster.Unknown}, errors.New("other"),
	} {
		bed.BeforePropose = func(context.Context, []byte) error { return cause }
		request, err := s.Enter(t.Context(), Producer{Access: open})
		require.NoError(t, err)
		_, err = request.Accept(t.Context(), ch, Progress{}, parsed(oneEvent))
		request.Leave()
		require.Equal(t, NoResult, ReasonOf(err))
		require.ErrorIs(t, err, cause)
	}

	require.EqualValues(t, 2, testutil.ToFloat64(s.events.unknown))
	require.EqualValues(t, 1, testutil.ToFloat64(s.events.rejected))
}

func TestAReusedIDCountsOnceAsARejectedEvent(t *testing.T) {
	s, _, ch := newService(t)
	open, err := access.Open(access.Config{})
	require.NoError(t, err)
	send := func(data string) error {
		request, err := s.Enter(t.Context(), Producer{Access: open})
		require.NoError(t, err)
		defer request.Leave()

		events := []event.Event{{ID: "a", Source: "/s", Type: "t", Data: []byte(data), DataKind: event.DataJSON}}
		_, err = request.Accept(t.Context(), ch, Progress{}, parsed(events))
		return err
	}

	require.NoError(t, send("1"))
	err = send("2")
	require.Error(t, err)
	require.False(t, MayBeCommitted(err))
	require.EqualValues(t, 1, testutil.ToFloat64(s.events.rejected))
	require.Zero(t, testutil.ToFloat64(s.events.duplicate))
}

func TestAcceptReportsDuplicates(t *testing.T) {
	s, _, ch := newService(t)
	first, err := s.accept(t.Context(), ch, Progress{}, oneEvent)
	require.NoError(t, err)
	again, err := s.accept(t.Context(), ch, Progress{}, oneEvent)
	require.NoError(t, err)
	require.Equal(t, command.OK, again.Status)
	require.EqualValues(t, 1, first.Accepted)
	require.Equal(t, event.Position{Index: first.Index}, again.Dups[0].Of)
}

func TestAFullDedupWindowNamesItsBound(t *testing.T) {
	ch := fsm.ChannelInfo{Spec: spec.Channel{Dedup: spec.Dedup{MaxKeys: 100}}, DedupKeys: 98}
	require.ErrorContains(t, dedupFull(ch), "dedup.max_keys")
	ch.Spec.Dedup.MaxKeys = 0
	require.ErrorContains(t, dedupFull(ch), "penstock cluster dedup-bound")
}

func TestAFailedRedriveCountsNoRejectedEvent(t *testing.T) {
	s, _, withoutQueue := newService(t)
	_, err := s.Copy(t.Context(), command.Request{}, withoutQueue, oneEvent, false)
	require.Equal(t, NoChannel, ReasonOf(err), err)
	require.Zero(t, testutil.ToFloat64(s.events.rejected))
}
