package peer

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
)

// Method names a call between nodes whose request and response are JSON. Two releases share a cluster during an
// upgrade, so fields may be added to either type, but never removed or changed. A node rejects a request with a field
// that it does not know, so a new request field must be omitted unless it is used. Unknown response fields are ignored.
//
//	const retryMethod peer.Method[delivery.EmitterRef, apitype.Retried] = "emitter.retry"
type Method[In, Out any] string

// Caller sends a request to a node. That may be the local node, so callers need no shortcut of their own.
type Caller interface {
	Call(ctx context.Context, node, method string, body []byte) ([]byte, error)
}

// Mux serves the requests of all nodes.
type Mux interface {
	Handle(method string, serve func(ctx context.Context, from string, body []byte) ([]byte, error))
}

// Call sends a request to a node and decodes its response. If the call itself fails, the error wraps a *CallError, which
// says whether the node had started to work on it.
func (m Method[In, Out]) Call(ctx context.Context, c Caller, node string, in In) (Out, error) {
	var out Out
	request, err := json.Marshal(in)
	if err != nil {
		return out, fmt.Errorf("encode the request for %s: %w", string(m), err)
	}

	response, err := c.Call(ctx, node, string(m), request)
	if err != nil {
		return out, fmt.Errorf("ask node %s: %w", node, err)
	}

	if err := json.Unmarshal(response, &out); err != nil {
		return out, fmt.Errorf("decode the response of node %s: %w", node, err)
	}
	return out, nil
}

// Handle registers the function that serves the method on this node.
func (m Method[In, Out]) Handle(mux Mux, serve func(context.Context, In) (Out, error)) {
	mux.Handle(string(m), func(ctx context.Context, _ string, request []byte) ([]byte, error) {
		var in In
		if err := DecodeRequest(request, &in); err != nil {
			return nil, fmt.Errorf("decode the request for %s: %w", string(m), err)
		}

		out, err := serve(ctx, in)
		if err != nil {
			return nil, err
		}
		return json.Marshal(out)
	})
}

// DecodeRequest decodes another node's JSON request into the pointer v. It fails with the name of any unknown field, at any
// depth, because ignoring a field that narrows a request would apply the request to the wrong events.
func DecodeRequest(request []byte, v any) error {
	d := json.NewDecoder(bytes.NewReader(request))
	d.DisallowUnknownFields()
	if err := d.Decode(v); err != nil {
		return fmt.Errorf("%w; %s", err, upgradeHint)
	}

	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return errors.New("unexpected data after the JSON value")
	}
	return nil
}

// WithoutBody wraps the handler of a method that has no parameters, so that it rejects any that a later release adds.
func WithoutBody(serve Handler) Handler {
	return func(ctx context.Context, from string, body []byte) ([]byte, error) {
		if len(body) > 0 {
			return nil, fmt.Errorf("the request has %d bytes, want none; %s", len(body), upgradeHint)
		}
		return serve(ctx, from, body)
	}
}

const upgradeHint = "if the nodes run different versions, finish the upgrade first"
