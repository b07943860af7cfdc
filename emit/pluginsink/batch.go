package pluginsink

import (
	"slices"
	"sync"

	"penstock/emit/sink"
	"penstock/event"
	"penstock/internal/calendar"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/internal/untrusted"
	"penstock/plugin"
	"penstock/plugin/pluginv1"
)

var classes = map[plugin.Class]delivery.Class{
	plugin.ClassTransient: delivery.ClassTransient,
	plugin.ClassPermanent: delivery.ClassPermanent,
	plugin.ClassAuth:      delivery.ClassAuth,
	plugin.ClassPoison:    delivery.ClassPoison,
}

// messages is the memory for the events of one call. It is pooled, because new memory costs page faults.
type messages struct {
	deliveries []plugin.Delivery
	events     []plugin.Event
}

var messagePool = sync.Pool{New: func() any { return new(messages) }}

// release ends the use of the batch.
func (m *messages) release() {
	clear(m.events) // or the pool would keep their data alive
	messagePool.Put(m)
}

// newBatch returns the events of b that have not failed already.
func (m *messages) newBatch(channel *spec.Channel, b *sink.Batch, failures map[uint64]sink.Failure, cal calendar.Calendar, marks Marks) *plugin.SinkBatch {
	batch := &plugin.SinkBatch{
		CompactionId: b.ID,
		Replay:       b.Replay,
		Job:          b.Job,
		Ordered:      channel.Order != spec.OrderNone,
		Parks:        parks(channel) && channel.Semantics != spec.AtMostOnce,
		Deliveries:   make([]*plugin.Delivery, 0, len(b.Deliveries)),
	}

	n := len(b.Deliveries)
	m.deliveries = slices.Grow(m.deliveries[:0], n)[:n]
	m.events = slices.Grow(m.events[:0], n)[:n]
	for i := range b.Deliveries {
		d := &b.Deliveries[i]
		if _, failed := failures[d.Seq]; !failed {
			setEvent(&m.events[i], &d.Event)
			m.deliveries[i] = plugin.Delivery{
				Seq:              marks.Of(d.Seq),
				ChannelSeq:       d.Seq,
				Event:            &m.events[i],
				AcceptedUnixNano: cal.Time(d.Accepted).UnixNano(),
			}
			batch.Deliveries = append(batch.Deliveries, &m.deliveries[i])
		}
	}

	batch.Partial = b.Part || b.Joined || uint64(len(batch.Deliveries)) != b.Last-b.First+1
	return batch
}

func parks(c *spec.Channel) bool { return c.Order != spec.OrderNone && c.OnKeyFailure == "park" }

// Upstream tells the check of an emitter's sink how events will reach it.
func Upstream(c *spec.Channel, e *spec.Emitter, sources []*plugin.UpstreamSource) *plugin.Upstream {
	return &plugin.Upstream{
		Order:    string(c.Order),
		Parks:    parks(c),
		Filtered: len(e.Types) > 0 || e.Filter != "",
		Sources:  sources,
	}
}

// setEvent shares the data with e. The protocol numbers its kinds as package event does.
func setEvent(out *plugin.Event, e *event.Event) {
	*out = plugin.Event{
		Id:              e.ID,
		Source:          e.Source,
		Type:            e.Type,
		Subject:         e.Subject,
		Time:            e.Time,
		DataContentType: e.DataContentType,
		DataSchema:      e.DataSchema,
		Data:            e.Data,
		DataKind:        plugin.DataKind(e.DataKind),
	}
	for _, x := range e.Extensions {
		out.Extensions = append(out.Extensions, &plugin.Extension{
			Name:  x.Name,
			Value: x.Value,
			Kind:  pluginv1.ExtensionKind(x.Kind),
		})
	}
}

// failed is the result when all events failed with err.
func failed(err error) sink.Result {
	return sink.Result{Class: classes[plugin.ClassOf(err)], Reason: err.Error(), Body: untrusted.In(err)}
}

func failure(class delivery.Class, err error) sink.Failure {
	return sink.Failure{Class: class, Reason: err.Error(), Body: untrusted.In(err)}
}

// summarize describes the attempt by its first failure that asks for a retry, or else by its last failure.
func summarize(b *sink.Batch, failures map[uint64]sink.Failure) sink.Result {
	if len(failures) == 0 {
		return sink.Result{OK: true}
	}

	res := sink.Result{Failures: failures}
	for i := range b.Deliveries {
		if f, ok := failures[b.Deliveries[i].Seq]; ok {
			res.Class = f.Class
			res.Reason = f.Reason
			res.Body = f.Body
		}
		if res.Class == delivery.ClassTransient || res.Class == delivery.ClassAuth {
			break
		}
	}
	return res
}
