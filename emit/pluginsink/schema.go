package pluginsink

import (
	"cmp"
	"context"
	"fmt"

	"penstock/emit/sink"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/plugin"
	"penstock/plugin/pluginv1"
)

// prepareAll prepares every schema version in b. An unknown or rejected version fails only its own events.
func (s session) prepareAll(ctx context.Context, channel *spec.Channel, b *sink.Batch, failures map[uint64]sink.Failure) error {
	if s.prepared == nil {
		return nil
	}

	versions := map[string]sink.Failure{}
	for i := range b.Deliveries {
		d := &b.Deliveries[i]
		version := channel.SchemaVersion(d.Event.DataSchema)
		failure, seen := versions[version]
		if !seen {
			var err error
			if failure, err = s.prepare(ctx, channel, version); err != nil {
				return err
			}
			versions[version] = failure
		}

		if failure.Class == delivery.ClassPoison && b.Parks {
			holdBack(b.Deliveries[i:], failure, failures)
			return nil
		}
		if failure.Class != delivery.ClassNone {
			failures[d.Seq] = failure
		}
	}
	return nil
}

// holdBack fails the first of the deliveries, which will be parked, and keeps the others from overtaking it.
func holdBack(deliveries []sink.Delivery, first sink.Failure, failures map[uint64]sink.Failure) {
	// The destination has rejected nothing, so the retries go on, and succeed once the channel has the schema.
	first.Cause = delivery.CausePreparation
	failures[deliveries[0].Seq] = first

	for _, d := range deliveries[1:] {
		failures[d.Seq] = sink.Failure{Class: delivery.ClassTransient, Reason: delivery.NothingSent + "an earlier event of its batch failed"}
	}
}

// prepare returns the failure for the version's events, if any, or an error for the whole batch.
func (s session) prepare(ctx context.Context, channel *spec.Channel, version string) (sink.Failure, error) {
	schema, known := channel.SchemaOf(version)
	if !known {
		return sink.Failure{Class: delivery.ClassPoison, Reason: "the event's dataschema is not among the channel's schemas"}, nil
	}
	if len(schema) == 0 || s.prepared[version] == string(schema) {
		return sink.Failure{}, nil
	}

	_, err := pluginv1.NewSchemaClient(s.process).Prepare(ctx, &plugin.SchemaVersion{DataSchema: version, JsonSchema: schema})
	if err == nil {
		s.prepared[version] = string(schema)
		return sink.Failure{}, nil
	}

	err = fmt.Errorf("prepare schema %.128s: %w", cmp.Or(version, "of the channel"), err)
	if plugin.ClassOf(err) != plugin.ClassPermanent || parks(channel) { // no event may overtake a parked one
		return sink.Failure{}, err
	}

	unprepared := failure(delivery.ClassPermanent, err)
	unprepared.Cause = delivery.CausePreparation
	return unprepared, nil
}
