package s3

import (
	"bytes"
	"encoding/json"
	"slices"
	"strconv"

	"google.golang.org/protobuf/proto"

	"penstock/connect/internal/columns"
	"penstock/plugin"
)

const seqAttribute = "penstockseq"

// ndjson is one structured CloudEvent per line, with its sequence number as an extension attribute.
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
		object = append(strconv.AppendUint(object, d.Seq, 10), "}\n"...)
	}
	return object, nil
}

// withoutSeq removes the sequence attribute, which an event has if it was read from an object and ingested again.
func withoutSeq(e *plugin.Event) *plugin.Event {
	isSeq := func(x *plugin.Extension) bool { return x.Name == seqAttribute }
	if slices.ContainsFunc(e.Extensions, isSeq) {
		e = proto.CloneOf(e)
		e.Extensions = slices.DeleteFunc(e.Extensions, isSeq)
	}
	return e
}

func (ndjson) seqs(object []byte) (seqs []uint64, err error) {
	for line := range bytes.Lines(object) {
		var event struct {
			Seq uint64 `json:"penstockseq"`
		}
		if err := json.Unmarshal(line, &event); err != nil {
			return nil, err
		}
		seqs = append(seqs, event.Seq)
	}
	return seqs, nil
}
