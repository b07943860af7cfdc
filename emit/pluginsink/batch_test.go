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
		e.ID = `"é\`
		e.Source = "/s"
		e.Type = "t"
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

// A plugin may use a batch's id to recognise duplicates. The flag Partial warns it whenever the events are not exactly those
// of the original batch.
func TestAPluginIsToldWheneverItHasNotExactlyOneWholeBatch(t *testing.T) {
	two := []sink.Delivery{{Seq: 4}, {Seq: 5}}
	for name, c := range map[string]struct {
		batch  sink.Batch
		failed map[uint64]sink.Failure
	}{
		"a whole batch":       {batch: sink.Batch{First: 4, Last: 5}},
		"a replayed part":     {batch: sink.Batch{First: 4, Last: 5, Part: true}},
		"a join":              {batch: sink.Batch{First: 4, Last: 5, Joined: true}},
		"an event resolved":   {batch: sink.Batch{First: 3, Last: 5}},
		"an event has failed": {batch: sink.Batch{First: 4, Last: 5}, failed: map[uint64]sink.Failure{5: {}}},
	} {
		c.batch.Deliveries = two

		got := new(messages).newBatch(&spec.Channel{}, &c.batch, c.failed, calendar.Calendar{}, testMarks)
		require.Equal(t, name != "a whole batch", got.Partial, name)
		require.Len(t, got.Deliveries, 2-len(c.failed), name)
	}
}

// The message to a plugin carries the batch's id and events, whether it is a replay, whether the channel is ordered, and
// whether a failed event blocks its key (Parks).
func TestAPluginIsToldWhyAndInWhichOrderABatchComes(t *testing.T) {
	b := &sink.Batch{
		ID:         "id",
		Replay:     true,
		Job:        "job",
		Deliveries: []sink.Delivery{{Seq: 4, Accepted: 9, Event: event.Event{Subject: "s", Time: "t", DataSchema: "d"}}},
	}

	for _, order := range []spec.Order{spec.OrderNone, spec.OrderKey, spec.OrderTotal} {
		for _, onFailure := range []string{"park", "skip"} {
			got := new(messages).newBatch(&spec.Channel{Order: order, OnKeyFailure: onFailure}, b, nil, calendar.Calendar{}, testMarks)
			ordered := order != spec.OrderNone

			require.Equal(t, "id", got.CompactionId)
			require.True(t, got.Replay)
			require.Equal(t, "job", got.Job)
			require.Equal(t, ordered, got.Ordered)
			require.Equal(t, ordered && onFailure == "park", got.Parks)

			d := got.Deliveries[0]
			require.Equal(t, testMarks.Of(4), d.Seq)
			require.Equal(t, uint64(4), d.ChannelSeq)
			require.Equal(t, int64(9), d.AcceptedUnixNano)
			require.Equal(t, "s", d.Event.Subject)
			require.Equal(t, "t", d.Event.Time)
			require.Equal(t, "d", d.Event.DataSchema)
		}
	}
}

// When the events of a batch fail in different ways, the attempt as a whole gets the class that allows a retry.
func TestAnAttemptIsRetriedIfAnyOfItsEventsAsksForIt(t *testing.T) {
	b := &sink.Batch{Deliveries: []sink.Delivery{{Seq: 1}, {Seq: 2}, {Seq: 3}, {Seq: 4}}}
	for _, class := range []delivery.Class{delivery.ClassTransient, delivery.ClassAuth} {
		failures := map[uint64]sink.Failure{1: {Class: delivery.ClassPoison}, 3: {Class: class}, 4: {Class: delivery.ClassPermanent}}
		require.Equal(t, sink.Result{Class: class, Failures: failures}, summarize(b, failures))
	}
}
