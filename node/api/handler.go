package api

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"reflect"

	"penstock/internal/strictjson"
)

// handler serves a route, and describes the route's bodies for docs/reference/openapi.yaml.
type handler struct {
	serve             http.HandlerFunc
	request, response content
}

// content describes a body: by its Go type if it is JSON, and otherwise by its media types. The zero value is no body.
type content struct {
	json  reflect.Type
	media []string

	rejectsEmpty bool // see typedAction
}

func jsonOf[T any]() content { return content{json: reflect.TypeFor[T]()} }

func media(types ...string) content { return content{media: types} }

// typed adapts a function that returns its response. If the function returns a problem, the response is ignored. Otherwise
// the before hooks may set headers and the status before the response is written.
func typed[Out any](handle func(*http.Request) (Out, *problem), before ...func(http.ResponseWriter, Out)) handler {
	return handler{
		response: jsonOf[Out](),
		serve: func(w http.ResponseWriter, r *http.Request) {
			response, prob := handle(r)
			if prob != nil {
				prob.write(w)
				return
			}

			for _, f := range before {
				f(w, response)
			}
			writeJSON(w, response)
		},
	}
}

// typedBody is typed for a route whose request has a JSON body.
func typedBody[In, Out any](handle func(*http.Request, body[In]) (Out, *problem), before ...func(http.ResponseWriter, Out)) handler {
	h := typed(func(r *http.Request) (Out, *problem) { return handle(r, body[In]{from: r.Body}) }, before...)
	h.request = jsonOf[In]()
	return h
}

// typedAction is typedBody for a route that discards, cancels, moves or resends events. An omitted field of such a request
// usually means "all" or "no limit", so its body rejects empty fields, which is what a script's unset variables become.
func typedAction[In, Out any](handle func(*http.Request, body[In]) (Out, *problem)) handler {
	h := typed(func(r *http.Request) (Out, *problem) { return handle(r, body[In]{from: r.Body, rejectsEmpty: true}) })
	h.request = content{json: reflect.TypeFor[In](), rejectsEmpty: true}
	return h
}

// body is a request's unread body of type T. The route table limits its size. The handler reads it, because the
// handler's deadline includes the upload, and because some handlers audit a malformed request.
type body[T any] struct {
	from         io.Reader
	rejectsEmpty bool
}

func (b body[T]) bytes() ([]byte, *problem) {
	text, err := io.ReadAll(b.from)
	if err != nil {
		return nil, bodyProblem(err).notCommitted()
	}
	return text, nil
}

// decode parses the body as strict JSON. An empty body gives the zero value. After a problem, v has the fields that could
// be read.
func (b body[T]) decode() (v T, prob *problem) {
	text, prob := b.bytes()
	if prob != nil {
		return v, prob
	}

	if err := strictjson.Decode(text, &v); err != nil {
		prob = badRequest("invalid request body: " + err.Error()).notCommitted()
		if e, ok := errors.AsType[*strictjson.Error](err); ok {
			prob.Line, prob.Column, prob.Byte = e.Line, e.Column, &e.Byte
		}
		return v, prob
	}

	if b.rejectsEmpty {
		return v, checkNoEmptyField(text, reflect.ValueOf(v))
	}
	return v, nil
}

// either is a response that has one of two types. Exactly one field is set.
type either[A, B any] struct {
	usual *A
	other *B
}

// MarshalJSON encodes the field that is set.
func (e either[A, B]) MarshalJSON() ([]byte, error) {
	var set any = e.other
	if e.usual != nil {
		set = e.usual
	}

	var text bytes.Buffer
	err := newEncoder(&text).Encode(set)
	return text.Bytes(), err
}
