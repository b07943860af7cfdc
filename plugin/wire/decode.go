package wire

import (
	"bytes"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"penstock/plugin/pluginv1"
)

// A field's tag is its number, followed by three bits for one of these wire types.
const (
	varint    = uint64(protowire.VarintType)
	delimited = uint64(protowire.BytesType)
)

// library decodes every field that this file does not name, so a new field of the protocol needs no change here.
var library = proto.UnmarshalOptions{Merge: true, DiscardUnknown: true}

// Decode is proto.Unmarshal without unknown fields. The data of events shares memory with b, and equal results may be
// the same object.
func Decode(b []byte, m proto.Message) error {
	proto.Reset(m)
	var d decoder
	switch m := m.(type) {
	case *pluginv1.SinkBatch:
		d.sinkBatch(b, m)
	case *pluginv1.SourceBatch:
		d.sourceBatch(b, m)
	case *pluginv1.DeliverResponse:
		d.results(b, m)
	default:
		return library.Unmarshal(b, m)
	}
	return d.err
}

// decoder decodes the frequently sent messages by hand. It stops at its first error.
type decoder struct {
	err error
	// recent has the last value of each attribute, by field number, because most events of a batch share them.
	recent [8]string
}

type field struct {
	tag     uint64
	integer uint64 // of a varint
	value   []byte // of a delimited field
	raw     []byte // with its tag
}

// next moves the first field of b into f. It returns false at the end, and after an error.
// Check f.tag before using f.integer or f.value, because they may be left over from an earlier field.
func (d *decoder) next(b *[]byte, f *field) bool {
	if d.err != nil || len(*b) == 0 {
		return false
	}

	// protowire reports an error as a negative length.
	number, kind, head := protowire.ConsumeTag(*b)
	var size int
	switch {
	case head < 0:
		size = head
	case kind == protowire.BytesType:
		f.value, size = protowire.ConsumeBytes((*b)[head:])
	case kind == protowire.VarintType:
		f.integer, size = protowire.ConsumeVarint((*b)[head:])
	default:
		size = protowire.ConsumeFieldValue(number, kind, (*b)[head:])
	}
	if size < 0 {
		d.err = protowire.ParseError(size)
		return false
	}

	f.tag = protowire.EncodeTag(number, kind)
	f.raw = (*b)[:head+size]
	*b = (*b)[head+size:]
	return true
}

// sinkBatch decodes b into m, and returns the pooled slabs that hold its deliveries.
func (d *decoder) sinkBatch(b []byte, m *pluginv1.SinkBatch) (used []*slab) {
	var f field
	var free []slot
	for d.next(&b, &f) {
		if f.tag != 2<<3|delimited {
			d.err = library.Unmarshal(f.raw, m)
			continue
		}

		if len(free) == 0 {
			s := slabs.Get().(*slab)
			used = append(used, s)
			free = s[:]
		}
		m.Deliveries = append(m.Deliveries, d.delivery(f.value, &free[0]))
		free = free[1:]
	}
	return used
}

func (d *decoder) delivery(b []byte, s *slot) *pluginv1.Delivery {
	m := &s.delivery
	var f field
	for d.next(&b, &f) {
		switch {
		case f.tag == 1<<3|varint:
			m.Seq = f.integer
		case f.tag == 3<<3|varint:
			m.AcceptedUnixNano = int64(f.integer)
		case f.tag == 4<<3|varint:
			m.ChannelSeq = f.integer
		case f.tag == 2<<3|delimited && m.Event == nil:
			m.Event = d.event(f.value, &s.event)
		default:
			d.err = library.Unmarshal(f.raw, m)
		}
	}
	return m
}

// results decodes b into m. Consecutive equal results share one object.
func (d *decoder) results(b []byte, m *pluginv1.DeliverResponse) {
	var f field
	for previous := []byte(nil); d.next(&b, &f); previous = f.raw {
		if f.tag == 1<<3|delimited && bytes.Equal(f.raw, previous) {
			m.Results = append(m.Results, m.Results[len(m.Results)-1])
		} else {
			d.err = library.Unmarshal(f.raw, m)
		}
	}
}

func (d *decoder) sourceBatch(b []byte, m *pluginv1.SourceBatch) {
	var f field
	for d.next(&b, &f) {
		if f.tag == 1<<3|delimited {
			m.Records = append(m.Records, d.record(f.value))
		} else {
			d.err = library.Unmarshal(f.raw, m)
		}
	}
}

// record decodes one record of a source's batch.
func (d *decoder) record(b []byte) *pluginv1.Record {
	const eventTag = 1<<3 | delimited

	m := new(pluginv1.Record)
	var f field
	for d.next(&b, &f) {
		// Protobuf merges a message field that occurs twice, so only the first occurrence is decoded by hand.
		if f.tag == eventTag && m.Event == nil {
			m.Event = d.event(f.value, new(pluginv1.Event))
		} else {
			d.err = library.Unmarshal(f.raw, m)
		}
	}
	return m
}

func (d *decoder) event(b []byte, m *pluginv1.Event) *pluginv1.Event {
	var f field
	attributes := [...]*string{1: &m.Id, &m.Source, &m.Type, &m.Subject, &m.Time, &m.DataContentType, &m.DataSchema}
	for d.next(&b, &f) {
		switch number := f.tag >> 3; {
		case f.tag == 9<<3|delimited:
			// Cap the slice, so that an append cannot overwrite the next event.
			m.Data = f.value[:len(f.value):len(f.value)]
		case f.tag == 10<<3|varint:
			m.DataKind = pluginv1.DataKind(f.integer)
		case f.tag&7 == delimited && number < uint64(len(attributes)) && utf8.Valid(f.value):
			if d.recent[number] != string(f.value) {
				d.recent[number] = string(f.value)
			}
			*attributes[number] = d.recent[number]
		default:
			d.err = library.Unmarshal(f.raw, m)
		}
	}
	return m
}
