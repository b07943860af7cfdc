package s3

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strconv"

	"google.golang.org/protobuf/proto"

	"penstock/connect/internal/columns"
	"penstock/plugin"
)

// The extension attributes that each line gets. A mark is too large for an integer of CloudEvents, so it is a string, which is padded
// so that it sorts.
const (
	seqAttribute  = "penstockseq"
	markAttribute = "penstockorder"
)

// ndjson is one structured CloudEvent per line, with its sequence number and its mark.
type ndjson struct{}

func (ndjson) contentType() string { return "application/x-ndjson" }
func (ndjson) extension() string   { return ".ndjson" }

func (ndjson) encode(object []byte, deliveries []*plugin.Delivery, _ *columns.Layout, reject func(*plugin.Delivery, error)) ([]byte, error) {
	for _, d := range deliveries {
		var err error
		if object, err = withoutSeq(d.Event).AppendJSON(object); err != nil {
			reject(d, err)
			continue
		}

		object = append(bytes.TrimSuffix(object, []byte("}")), `,"`+seqAttribute+`":`...)
		object = strconv.AppendUint(object, cmp.Or(d.ChannelSeq, d.Seq), 10)
		object = fmt.Appendf(object, `,"`+markAttribute+`":"%020d"}`+"\n", d.Seq)
	}
	return object, nil
}

// withoutSeq removes those attributes, which an event has if it was read from an object and ingested again.
func withoutSeq(e *plugin.Event) *plugin.Event {
	isSeq := func(x *plugin.Extension) bool { return x.Name == seqAttribute || x.Name == markAttribute }
	if slices.ContainsFunc(e.Extensions, isSeq) {
		e = proto.CloneOf(e)
		e.Extensions = slices.DeleteFunc(e.Extensions, isSeq)
	}
	return e
}

func (ndjson) seqs(object []byte) (seqs []uint64, err error) {
	for line := range bytes.Lines(object) {
		mark, err := markOf(line)
		if err != nil {
			return nil, err
		}
		seqs = append(seqs, mark)
	}
	return seqs, nil
}

// markOf returns the value of a line's last attribute. That is the mark, or the sequence number in an object of 0.3.0, where
// an attribute with the mark's name can only be a producer's.
func markOf(line []byte) (uint64, error) {
	last := line[bytes.LastIndexByte(line, ':')+1:]
	return strconv.ParseUint(string(bytes.Trim(last, "\"}\n")), 10, 64)
}
