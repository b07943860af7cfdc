package api

import (
	"bytes"
	"context"
	"encoding/json"
	"iter"
	"net/http"

	"penstock/internal/limit/cores"
)

// list is a response of type Out that is encoded while the client reads it, so its memory use does not depend on its size.
type list[Out any] struct {
	frame Out // the response without items; its JSON must contain [] exactly once
	items iter.Seq[any]
}

// listOf returns frame with an item for each row. The rows should share their text with the state.
func listOf[Out, Row, Item any](frame Out, rows []Row, itemOf func(Row) Item) list[Out] {
	return list[Out]{frame, func(yield func(any) bool) {
		for _, row := range rows {
			if !yield(itemOf(row)) {
				return
			}
		}
	}}
}

func itself[T any](v T) T { return v }

// listed is typed for a function that returns a list.
func listed[Out any](handle func(*http.Request) (list[Out], *problem)) handler {
	return handler{
		response: jsonOf[Out](),
		serve: func(w http.ResponseWriter, r *http.Request) {
			response, prob := handle(r)
			if prob != nil {
				prob.write(w)
				return
			}
			response.write(r.Context(), w)
		},
	}
}

// listedBody is listed for a route whose request has a JSON body.
func listedBody[In, Out any](handle func(*http.Request, body[In]) (list[Out], *problem)) handler {
	h := listed(func(r *http.Request) (list[Out], *problem) { return handle(r, body[In]{from: r.Body}) })
	h.request = jsonOf[In]()
	return h
}

// write streams the list to the client. It buffers at most responsePart bytes plus one item.
func (l list[Out]) write(ctx context.Context, w http.ResponseWriter) {
	setJSONHeaders(w)

	frame, _ := json.Marshal(l.frame) // cannot fail for the types of apitype
	before, after, _ := bytes.Cut(frame, []byte("[]"))
	var part bytes.Buffer
	part.Write(before)
	part.WriteByte('[')

	encoder := newEncoder(&part)
	comma := ""
	for item := range l.items {
		part.WriteString(comma)
		comma = ","
		if encoder.Encode(item) != nil {
			panic(http.ErrAbortHandler)
		}
		part.Truncate(part.Len() - 1) // the newline
		if part.Len() < responsePart {
			continue
		}

		if _, err := w.Write(part.Bytes()); err != nil {
			return // the client is gone, or was too slow
		}
		part.Reset()
		regainCore(ctx)
	}

	part.WriteString("]" + string(after) + "\n")
	_, _ = w.Write(part.Bytes())
}

// regainCore waits for a core after a write, or breaks the connection. The request's deadline does not apply, because it
// does not limit the time that a client has to read.
func regainCore(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), maxTailWrite)
	defer cancel()
	if cores.Step(ctx) != nil {
		panic(http.ErrAbortHandler)
	}
}
