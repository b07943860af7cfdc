package webhook

import (
	"cmp"
	"context"
	"encoding/base64"
	"fmt"
	"net/http"
	"time"

	"penstock/emit/sink"
	"penstock/event"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

const jsonType = "application/json"

// content returns the body of a request, and the headers that describe it. The error quotes nothing of the event.
func (t target) content(b *sink.Batch, several *body) (http.Header, []byte, error) {
	if !t.spec.SendsPlainData() {
		header, text := encode(b, t.spec.Mode, several)
		return header, text, nil
	}

	declared := http.Header{"Content-Type": {cmp.Or(t.spec.ContentType, jsonType)}}
	if b.Several() {
		several.text = appendDataArray(several.text, b)
		return declared, several.text, nil
	}

	e := b.Event(0)
	switch {
	case t.batches: // a destination that takes arrays expects one, even if the batch has closed with one event
		return declared, appendDataArray(nil, b), nil
	case len(t.fields) > 0 && spec.EncodingOf(t.spec.ContentType) == spec.EncodingForm:
		return declared, formWithFields(e.Data, t.fields), nil // the transform has encoded the form
	case len(t.fields) > 0:
		// The producer must not choose the content type. Read as a form or in another charset, the body could have a
		// secret inside one of the producer's values.
		text, err := withFields(e, t.fields)
		return declared, text, err
	case t.spec.ContentType != "":
		return declared, e.Data, nil
	case e.DataContentType != "":
		return http.Header{"Content-Type": {e.DataContentType}}, e.Data, nil
	case e.DataKind == event.DataJSON:
		return declared, e.Data, nil
	}
	return http.Header{}, e.Data, nil
}

// appendDataArray appends a JSON array with one element for each event, whatever its data is. So no event can fail
// its batch.
func appendDataArray(dst []byte, b *sink.Batch) []byte {
	dst = append(dst, '[')
	for i := range b.Deliveries {
		if i > 0 {
			dst = append(dst, ',')
		}
		switch e := b.Event(i); e.DataKind {
		case event.DataNone:
			dst = append(dst, "null"...)
		case event.DataJSON:
			dst = append(dst, e.Data...)
		case event.DataText:
			dst = event.AppendQuoted(dst, e.Data)
		default:
			dst = event.AppendQuoted(dst, base64.StdEncoding.EncodeToString(e.Data))
		}
	}
	return append(dst, ']')
}

// deliverEach sends each event in a request of its own, in order. It handles a batch that was formed before the spec
// asked for single events, or by another emitter. A batch keeps its members even as a dead letter, so it could otherwise
// never be delivered.
//
// It stops at the first failure, so that no event overtakes another, unless that is poison and leaves the batch.
// The requests share the timeout of one attempt, and the next attempt gets only the events that are left.
func (s *Sink) deliverEach(ctx context.Context, b *sink.Batch) sink.Result {
	deadline := time.Now().Add(s.timeout)
	var failed, succeeded sink.Result
	sent := false
	failures := map[uint64]sink.Failure{}

	for i, d := range b.Deliveries {
		result := s.send(ctx, single(b, i), deadline)
		sent = sent || (!result.Unsent && !result.NotMade)
		if result.OK {
			succeeded = result
			continue
		}
		if i == 0 && result.Class != delivery.ClassPoison && result.Class != delivery.ClassPermanent {
			return result // as if the batch were one request
		}

		failed = result
		failures[d.Seq] = sink.Failure{
			Class:      result.Class,
			Cause:      result.Cause,
			Reason:     result.Reason,
			Body:       result.Body,
			Status:     result.Status,
			RetryAfter: result.RetryAfter,
		}
		if result.Class != delivery.ClassPoison || b.Parks {
			for _, rest := range b.Deliveries[i+1:] {
				failures[rest.Seq] = sink.Failure{Class: delivery.ClassTransient, Reason: delivery.NothingSent + "an earlier event of its batch failed"}
			}
			break
		}
	}

	if len(failures) == 0 {
		return sink.Result{OK: true, Status: succeeded.Status, Content: succeeded.Content}
	}
	failed.NotMade = false // some events have a result
	failed.Unsent = !sent
	failed.Failures = failures
	return failed
}

// single returns a batch of delivery i alone. It has an id of its own, because a receiver could otherwise drop all
// but the first as duplicates.
func single(b *sink.Batch, i int) *sink.Batch {
	seq := b.Deliveries[i].Seq

	one := *b
	one.ID = fmt.Sprintf("%s-%d", b.ID, seq)
	one.First, one.Last = seq, seq
	one.Deliveries = b.Deliveries[i : i+1]
	one.Requests = []sink.Request{b.Request(i)}
	one.Part = false
	return &one
}
