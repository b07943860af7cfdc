package pluginsink

import (
	"encoding/json"
	"testing"

	cloudevents "github.com/cloudevents/sdk-go/v2/event"
	"github.com/stretchr/testify/require"

	"penstock/emit/sink"
	"penstock/event"
	"penstock/internal/calendar"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/plugin"
)

func TestTheCloudEventsSDKReadsAnEventThatWentThroughTheProtocol(t *testing.T) {
	for _, e := range []event.Event{
		{DataKind: event.DataNone},
		{DataKind: event.DataJSON, DataContentType: "application/json", Data: []byte(`{"a":1.50}`)},
		{DataKind: event.DataText, DataContentType: "text/plain", Data: []byte("two\nlines")},
		{DataKind: event.DataBinary, DataContentType: "image/png", Data: []byte{0, 0xff}},
	} {
		e.ID, e.Source, e.Type = `"é\`, "/s", "t"
		e.Extensions = []event.Extension{
			{Name: "b", Value: "true", Kind: event.ExtensionBoolean}, {Name: "n", Value: "7", Kind: event.ExtensionInteger}, {Name: "s", Value: "7"},
		}
		var out plugin.Event
		setEvent(&out, &e)
		line, err := out.AppendJSON(nil)
		require.NoError(t, err)
		var got cloudevents.Event
		require.NoError(t, json.Unmarshal(line, &got))
		require.Equal(t, e.ID, got.ID())
		require.Equal(t, e.Data, got.Data())
		require.Equal(t, map[string]any{"b": true, "n": int32(7), "s": "7"}, got.Extensions())
	}
}

func TestAPluginIsToldWheneverItHasNotExactlyOneWholeBatch(t *testing.T) {
	two := []sink.Delivery{{Seq: 4}, {Seq: 5}}
	for name, c := range map[string]struct {
		batch  sink.Batch
		failed map[uint64]sink.Failure
	}{
		"":                    {batch: sink.Batch{First: 4, Last: 5}},
		"a replayed part":     {batch: sink.Batch{First: 4, Last: 5, Part: true}},
		"a join":              {batch: sink.Batch{First: 4, Last: 5, Joined: true}},
		"an event resolved":   {batch: sink.Batch{First: 3, Last: 5}},
		"an event has failed": {sink.Batch{First: 4, Last: 5}, map[uint64]sink.Failure{5: {}}},
	} {
		c.batch.Deliveries = two
		got := new(messages).newBatch(&spec.Channel{}, &c.batch, c.failed, calendar.Calendar{})
		require.Equal(t, name != "", got.Partial, name)
		require.Len(t, got.Deliveries, 2-len(c.failed), name)
	}
}

func TestAPluginIsToldWhyAndInWhichOrderABatchComes(t *testing.T) {
	b := &sink.Batch{ID: "id", Replay: true, Job: "job", Deliveries: []sink.Delivery{{Seq: 4, Accepted: 9, Event: event.Event{Subject: "s", Time: "t", DataSchema: "d"}}}}
	for _, order := range []spec.Order{spec.OrderNone, spec.OrderKey, spec.OrderTotal} {
		for _, onFailure := range []string{"park", "skip"} {
			got, ordered := new(messages).newBatch(&spec.Channel{Order: order, OnKeyFailure: onFailure}, b, nil, calendar.Calendar{}), order != spec.OrderNone
			require.Equal(t, []any{"id", true, "job", ordered, ordered && onFailure == "park"}, []any{got.CompactionId, got.Replay, got.Job, got.Ordered, got.Parks})
			d := got.Deliveries[0]
			require.Equal(t, []any{uint64(4), int64(9), "s", "t", "d"}, []any{d.Seq, d.AcceptedUnixNano, d.Event.Subject, d.Event.Time, d.Event.DataSchema})
		}
	}
}

func TestAnAttemptIsRetriedIfAnyOfItsEventsAsksForIt(t *testing.T) {
	b := &sink.Batch{Deliveries: []sink.Delivery{{Seq: 1}, {Seq: 2}, {Seq: 3}, {Seq: 4}}}
	for _, class := range []delivery.Class{delivery.ClassTransient, delivery.ClassAuth} {
		failures := map[uint64]sink.Failure{1: {Class: delivery.ClassPoison}, 3: {Class: class}, 4: {Class: delivery.ClassPermanent}}
		require.Equal(t, sink.Result{Class: class, Failures: failures}, summarize(b, failures))
	}
}
