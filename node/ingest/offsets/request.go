package offsets

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
)

// publishMethod passes a Request to the leader.
const publishMethod = "offsets.publish"

// Request is an operator's demand to bring the table up to date now.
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
func (p *Publisher) Publish(ctx context.Context, req Request) (res Result, err error) {
	body, _ := json.Marshal(req) // booleans always encode
	if body, err = p.deps.Cluster.Call(ctx, p.deps.Cluster.Status().Leader, publishMethod, body); err != nil {
		return res, err
	}
	err = json.Unmarshal(body, &res)
	return res, err
}

func (p *Publisher) handlePublish(ctx context.Context, _ string, body []byte) ([]byte, error) {
	if p.deps.Table == nil {
		return json.Marshal(Result{Rejection: "offsets.table is not set on the leader"})
	}
	c := call{response: make(chan response, 1)}
	if err := json.Unmarshal(body, &c.Request); err != nil {
		return nil, fmt.Errorf("read the request: %w", err)
	}
	select {
	case p.calls <- c:
	case <-ctx.Done():
		return nil, fmt.Errorf("wait for earlier writes to the table: %w", ctx.Err())
	}
	select {
	case a := <-c.response:
		if a.err != nil {
			return nil, a.err
		}
		return json.Marshal(a.result)
	case <-ctx.Done():
		return nil, fmt.Errorf("the leader is still writing to the table: %w", ctx.Err())
	}
}

func (p *Publisher) serve(ctx context.Context, req Request) response {
	if !p.leads() {
		return response{err: errors.New("the leader has changed")}
	}
	if req.TakeOver || !errors.Is(p.failure, errConflict) {
		p.mirror = nil // an operator wants the table itself to be right, not the leader's memory of it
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
