package offsets

import (
	"context"
	"errors"
	"fmt"

	"penstock/cluster/peer"
)

// publishMethod passes a Request to the leader.
const publishMethod peer.Method[Request, Result] = "offsets.publish"

// Request is an operator's request to bring the table up to date now.
type Request struct {
	All      bool `json:"all"`       // also write the offsets that seem up to date
	TakeOver bool `json:"take_over"` // begin a new generation, which fences every other cluster of this name
}

// Result is the leader's response to a Request.
type Result struct {
	Generation uint64 `json:"generation"`
	Through    uint64 `json:"through"`             // the table is at least as new as this index
	Rejection  string `json:"rejection,omitempty"` // set instead of the others if a retry would not help
}

type call struct {
	Request
	response chan response // buffered, because the caller may be gone
}

type response struct {
	result Result
	err    error
}

// Publish has the leader carry out req, and waits for it. After an error the leader may still finish the work.
func (p *Publisher) Publish(ctx context.Context, req Request) (Result, error) {
	return publishMethod.Call(ctx, p.deps.Cluster, p.deps.Cluster.Status().Leader, req)
}

func (p *Publisher) publishHere(ctx context.Context, req Request) (Result, error) {
	if p.deps.Table == nil {
		return Result{Rejection: "offsets.table is not set on the leader"}, nil
	}

	c := call{Request: req, response: make(chan response, 1)}
	select {
	case p.calls <- c:
	case <-ctx.Done():
		return Result{}, fmt.Errorf("wait for earlier writes to the table: %w", ctx.Err())
	}

	select {
	case r := <-c.response:
		return r.result, r.err
	case <-ctx.Done():
		return Result{}, fmt.Errorf("the leader is still writing to the table: %w", ctx.Err())
	}
}

func (p *Publisher) serve(ctx context.Context, req Request) response {
	if !p.leads() {
		return response{err: errors.New("the leader has changed")}
	}

	if req.TakeOver || !errors.Is(p.failure, errConflict) {
		// Scan the table again, because the operator wants the table itself to be right, not just the leader's copy.
		p.mirror = nil
		p.round(ctx, req)
	}

	switch {
	case errors.Is(p.failure, errConflict), errors.Is(p.failure, ErrWrongKeys):
		return response{result: Result{Rejection: p.failure.Error()}}
	case p.failure != nil:
		return response{err: p.failure}
	}
	return response{result: Result{Generation: p.mirror.through.Writer.Generation, Through: p.mirror.through.Index}}
}
