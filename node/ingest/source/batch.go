package source

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"google.golang.org/protobuf/proto"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/node/tracing"
	"penstock/plugin/pluginv1"
)

// These bounds keep a batch well below the limit of one command.
const (
	maxRecords = 2000
	// askedBytes is the max_bytes of a Read. A plugin counts roughly, so only batchBytes is enforced.
	askedBytes = 1 << 20
	// batchBytes bounds a batch without its largest record. That record's oversized attributes are not stored.
	batchBytes = 3 << 20
	// recordBytes bounds the data of one event. A larger record is kept in several poison events.
	recordBytes = 4 << 20
)

// batch is a plugin's response to a Read, checked and converted.
type batch struct {
	events []event.Event
	// overflow holds all but the last part of a record above recordBytes. Each needs a command of its own. They commit
	// before the checkpoint, so a crash can duplicate them but cannot lose them.
	overflow []event.Event
	ack      *pluginv1.AckRequest // nil if there is nothing to commit
	// proposals has the commands for overflow and events. The session sets it.
	proposals []proposal
	span      tracing.Ingest // of events
}

func readRequest(limits event.Limits) *pluginv1.ReadRequest {
	return &pluginv1.ReadRequest{
		MaxRecords: uint32(min(limits.Events, maxRecords)),
		MaxBytes:   uint32(min(limits.BodyBytes, askedBytes)),
		MaxWaitMs:  uint32(readWait.Milliseconds()),
	}
}

// newBatch converts a plugin's response to a batch of events. A bad record becomes poison, so an error always means a fault
// of the plugin.
func newBatch(req *pluginv1.ReadRequest, response *pluginv1.SourceBatch, limits event.Limits) (*batch, error) {
	size := proto.Size(response)
	if size == 0 {
		return &batch{}, nil
	}
	if err := checkBounds(req, response, size); err != nil {
		return nil, err
	}

	b := &batch{
		events: make([]event.Event, len(response.Records)),
		ack:    &pluginv1.AckRequest{Checkpoint: response.Checkpoint, Offsets: response.Offsets, Receipt: response.Receipt},
	}
	for i, record := range response.Records {
		raw, err := rawEvent(record.GetEvent())
		if err != nil {
			return nil, fmt.Errorf("record %d: %w", i, err)
		}

		switch {
		case len(raw.Data) > recordBytes: // checkBounds allows only one
			parts := split(raw)
			b.overflow = parts[:len(parts)-1]
			b.events[i] = parts[len(parts)-1]
		case record.Poison != "":
			b.events[i] = event.Invalid(raw, record.Poison)
		default:
			b.events[i] = event.FromRecord(raw, limits)
		}
	}
	return b, nil
}

func checkBounds(req *pluginv1.ReadRequest, response *pluginv1.SourceBatch, size int) error {
	switch {
	case len(response.Records) > int(req.MaxRecords):
		return fmt.Errorf("%d records, but max_records is %d", len(response.Records), req.MaxRecords)
	case len(response.Checkpoint) > command.MaxCheckpointBytes:
		return fmt.Errorf("a checkpoint of %d bytes, more than %d", len(response.Checkpoint), command.MaxCheckpointBytes)
	case size > batchBytes && size-largest(response.Records) > batchBytes:
		return fmt.Errorf("a batch of %d bytes, but max_bytes is %d", size, req.MaxBytes)
	}

	for _, o := range response.Offsets {
		if len(o.Partition) > event.MaxOffsetNameBytes {
			return fmt.Errorf("a partition name of %d bytes, more than %d", len(o.Partition), event.MaxOffsetNameBytes)
		}
	}
	return nil
}

// largest returns the size of the largest record. It includes the attributes, because a producer of the other system also
// chooses a record's key and headers.
func largest(records []*pluginv1.Record) (bytes int) {
	for _, r := range records {
		bytes = max(bytes, proto.Size(r))
	}
	return bytes
}

// contentTypes has the default content type of each kind of data, because the content type decides the stored kind.
var contentTypes = map[pluginv1.DataKind]string{
	pluginv1.DataKind_DATA_KIND_JSON: "application/json",
	pluginv1.DataKind_DATA_KIND_TEXT: "text/plain",
}

// rawEvent returns the input for event.FromRecord.
func rawEvent(e *pluginv1.Event) (event.Event, error) {
	if e.GetId() == "" {
		return event.Event{}, errors.New("the event has no id")
	}

	raw := event.Event{
		ID:              e.Id,
		Source:          e.Source,
		Type:            e.Type,
		Subject:         e.Subject,
		Time:            e.Time,
		DataSchema:      e.DataSchema,
		DataContentType: cmp.Or(e.DataContentType, contentTypes[e.DataKind]),
		Data:            e.Data,
		DataKind:        event.DataKind(e.DataKind),
	}

	for i, x := range e.Extensions {
		if !fitsKind(x) {
			return raw, fmt.Errorf("the value of extension %d is not of the kind %v", i, x.Kind)
		}
		raw.Extensions = append(raw.Extensions, event.Extension{
			Name:  x.Name,
			Value: x.Value,
			Kind:  event.ExtensionKind(x.Kind),
		})
	}
	return raw, nil
}

// fitsKind reports whether an extension's value is valid for its kind. That matters because integers and booleans are
// written into JSON without quotes.
func fitsKind(x *pluginv1.Extension) bool {
	switch x.Kind {
	case pluginv1.ExtensionKind_EXTENSION_KIND_INTEGER:
		n, err := strconv.ParseInt(x.Value, 10, 64)
		return err == nil && strconv.FormatInt(n, 10) == x.Value
	case pluginv1.ExtensionKind_EXTENSION_KIND_BOOLEAN:
		return x.Value == "true" || x.Value == "false"
	}
	return x.Kind == pluginv1.ExtensionKind_EXTENSION_KIND_STRING
}

// split divides an oversized record into poison events with the ids ID#1, ID#2 and so on, so that its bytes are kept.
func split(raw event.Event) (parts []event.Event) {
	chunks := slices.Collect(slices.Chunk(raw.Data, recordBytes))
	for i, chunk := range chunks {
		part := raw
		part.ID = fmt.Sprintf("%s#%d", raw.ID, i+1)
		part.Data = chunk
		reason := fmt.Sprintf("part %d of %d of a record of %d bytes, which is too large for an event", i+1, len(chunks), len(raw.Data))
		parts = append(parts, event.Invalid(part, reason))
	}
	return parts
}
