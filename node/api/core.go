package api

import (
	"bytes"
	"context"
	"errors"
	"net/http"

	"penstock/internal/cores"
)

// offCore is where a handler writes its answer: how long that takes is up to the client, so the request's place on a core is given back first.
//
// A large answer keeps a core busy as well, as long as its client reads as fast as it is written. So it is written on a place, in parts, until the
// client is found to be slower.
type offCore struct {
	http.ResponseWriter
	ctx  context.Context
	slow bool
}

// answerPart is how much of a large answer is written at once: well under a millisecond of a core.
const answerPart = 256 << 10

// Unwrap lets http.ResponseController reach the connection.
func (o *offCore) Unwrap() http.ResponseWriter { return o.ResponseWriter }

// Write implements io.Writer.
func (o *offCore) Write(p []byte) (int, error) {
	written := 0
	for !o.slow && len(p)-written > cores.Free {
		var n int
		var err error
		part := p[written:min(len(p), written+answerPart)]
		enough, busy := cores.Briefly(o.ctx, func() { n, err = o.ResponseWriter.Write(part) })
		written += n
		if err = errors.Join(busy, err); err != nil {
			return written, err
		}
		o.slow = !enough
	}
	cores.Leave(o.ctx)
	n, err := o.ResponseWriter.Write(p[written:])
	return written + n, err
}

// waitForCore waits for the request's place on a core, before an answer is made that may take a while.
func waitForCore(ctx context.Context) *problem {
	if err := cores.Step(ctx); err != nil {
		return busy(err)
	}
	return nil
}

// busy answers a request that found no place within its deadline.
func busy(err error) *problem {
	return newProblem(http.StatusTooManyRequests, kindOverloaded, "overloaded", "this node has more to compute than its cores can: "+err.Error()).notCommitted()
}

// isBusy tells whether that is why something failed.
func isBusy(err error) bool { return errors.Is(err, cores.ErrNoPlace) }

// whole makes an answer in many small parts on one place, then writes all of it.
func (a *API) whole(make http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := a.requestContext(r)
		defer cancel()
		if prob := waitForCore(ctx); prob != nil {
			prob.write(w)
			return
		}
		kept := &keptBody{ResponseWriter: w}
		make.ServeHTTP(kept, r)
		_, _ = w.Write(kept.Bytes())
	}
}

// keptBody keeps the body of an answer; status and header go through.
type keptBody struct {
	http.ResponseWriter
	bytes.Buffer
}

// Write implements io.Writer.
func (k *keptBody) Write(p []byte) (int, error) { return k.Buffer.Write(p) }
