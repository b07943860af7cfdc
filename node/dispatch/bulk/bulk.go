// Package bulk adds a binary encoding to those calls between nodes whose responses are so large that JSON would cost more than
// the rest of the work.
package bulk

import (
	"context"
	"encoding/json"
	"fmt"

	"penstock/cluster/peer"
)

// Request is a JSON request that can ask for a binary response. A node of 0.3.0 rejects one that does, so callers ask only if
// fsm.Machine.RespondsInBinary allows it.
type Request interface{ WantsBinary() bool }

// Response is a pointer to a response that has a binary encoding besides its JSON.
type Response[Out any] interface {
	*Out
	Encode() []byte
	// Decode may keep parts of data.
	Decode(data []byte) error
}

// Call is method.Call, with the encoding that the request asks for.
func Call[In Request, Out any, P Response[Out]](ctx context.Context, c peer.Caller, node string, method peer.Method[In, Out], in In) (out Out, _ error) {
	if !in.WantsBinary() {
		return method.Call(ctx, c, node, in)
	}

	request, err := json.Marshal(in)
	if err != nil {
		return out, fmt.Errorf("encode the request for %s: %w", string(method), err)
	}
	response, err := c.Call(ctx, node, string(method), request)
	if err != nil {
		return out, fmt.Errorf("ask node %s: %w", node, err)
	}

	if err := P(&out).Decode(response); err != nil {
		return out, fmt.Errorf("decode the response of node %s: %w", node, err)
	}
	return out, nil
}

// Handle is method.Handle, with the encoding that each request asks for.
func Handle[In Request, Out any, P Response[Out]](mux peer.Mux, method peer.Method[In, Out], serve func(context.Context, In) (Out, error)) {
	mux.Handle(string(method), func(ctx context.Context, _ string, request []byte) ([]byte, error) {
		var in In
		if err := peer.DecodeRequest(request, &in); err != nil {
			return nil, fmt.Errorf("decode the request for %s: %w", string(method), err)
		}

		out, err := serve(ctx, in)
		if err != nil {
			return nil, err
		}
		if in.WantsBinary() {
			return P(&out).Encode(), nil
		}
		return json.Marshal(out)
	})
}
