package pluginsink

import (
	"penstock/delivery"
	"penstock/emit/sink"
	"penstock/event"
	"penstock/internal/spec"
	"penstock/plugin"
	"penstock/plugin/pluginv1"
)

var classes = map[plugin.Class]delivery.Class{
	plugin.ClassTransient: delivery.ClassTransient,
	plugin.ClassPermanent: delivery.ClassPermanent,
	plugin.ClassAuth:      delivery.ClassAuth,
	plugin.ClassPoison:    delivery.ClassPoison,
}

// newBatch returns the events of c that have not failed already.
func newBatch(channel *spec.Channel, c *sink.Compaction, failures map[uint64]sink.Failure) *plugin.SinkBatch {
	batch := &plugin.SinkBatch{
		CompactionId: c.ID, Replay: c.Replay, Job: c.Job, Ordered: channel.Order != spec.OrderNone, Parks: parks(channel),
		Deliveries: make([]*plugin.Delivery, 0, len(c.Deliveries)),
	}
	deliveries, events := make([]plugin.Delivery, len(c.Deliveries)), make([]plugin.Event, len(c.Deliveries))
	for i := range c.Deliveries {
		d := &c.Deliveries[i]
		if _, failed := failures[d.Seq]; !failed {
			setEvent(&events[i], &d.Event)
			deliveries[i].Seq, deliveries[i].Event = d.Seq, &events[i]
			batch.Deliveries = append(batch.Deliveries, &deliveries[i])
		}
	}
	batch.Partial = c.Part || uint64(len(batch.Deliveries)) != c.Last-c.First+1
	return batch
}

func parks(c *spec.Channel) bool { return c.Order != spec.OrderNone && c.OnKeyFailure == "park" }

// setEvent shares the data with e. The protocol numbers its kinds as package event does.
func setEvent(out *plugin.Event, e *event.Event) {
	*out = plugin.Event{
		Id: e.ID, Source: e.Source, Type: e.Type, Subject: e.Subject, Time: e.Time,
		DataContentType: e.DataContentType, DataSchema: e.DataSchema, Data: e.Data, DataKind: plugin.DataKind(e.DataKind),
	}
	for _, x := range e.Extensions {
		out.Extensions = append(out.Extensions, &plugin.Extension{Name: x.Name, Value: x.Value, Kind: pluginv1.ExtensionKind(x.Kind)})
	}
}

// failed is the result when all events failed with err.
func failed(err error) sink.Result {
	return sink.Result{Class: classes[plugin.ClassOf(err)], Reason: err.Error()}
}

// summarize describes the attempt by its first failure that asks for a retry, or else by its last failure.
func summarize(c *sink.Compaction, failures map[uint64]sink.Failure) sink.Result {
	if len(failures) == 0 {
		return sink.Result{OK: true}
	}
	res := sink.Result{Failures: failures}
	for i := range c.Deliveries {
		if f, ok := failures[c.Deliveries[i].Seq]; ok {
			res.Class, res.Reason = f.Class, f.Reason
		}
		if res.Class == delivery.ClassTransient || res.Class == delivery.ClassAuth {
			break
		}
	}
	return res
}
