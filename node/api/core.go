package api

import (
	"bytes"
	"context"
	"errors"
	"net/http"

	"penstock/client/apitype"
	"penstock/internal/limit/cores"
	"penstock/internal/limit/semaphore"
)

// offCore releases the request's core before it writes a response, because the client controls how long that
// takes.
//
// Writing a large response to a fast client is CPU-heavy too. So offCore writes it in parts while holding a core,
// until the client turns out to be slow.
type offCore struct {
	http.ResponseWriter
	ctx  context.Context
	slow bool
}

// responsePart is the size of one such part. Writing it takes well under a millisecond.
const responsePart = 256 << 10

// Unwrap lets http.ResponseController reach the connection.
func (o *offCore) Unwrap() http.ResponseWriter { return o.ResponseWriter }

// Write implements io.Writer.
func (o *offCore) Write(p []byte) (int, error) {
	written := 0
	for !o.slow && len(p)-written > cores.Free {
		var n int
		var err error
		part := p[written:min(len(p), written+responsePart)]
		inTime, busyErr := cores.Briefly(o.ctx, func() { n, err = o.ResponseWriter.Write(part) })
		written += n
		if err = errors.Join(busyErr, err); err != nil {
			return written, err
		}
		o.slow = !inTime
	}

	cores.Leave(o.ctx)
	n, err := o.ResponseWriter.Write(p[written:])
	return written + n, err
}

// waitForCore blocks until the request may use a CPU core. It must be called before CPU-heavy work.
func waitForCore(ctx context.Context) *problem {
	if err := cores.Step(ctx); err != nil {
		return busy(err)
	}
	return nil
}

// busy is the problem for a request that got no core before its deadline.
func busy(err error) *problem {
	return newProblem(http.StatusTooManyRequests, apitype.KindOverloaded, "overloaded",
		"all CPU cores of this node are busy: "+err.Error()).notCommitted()
}

func isBusy(err error) bool { return errors.Is(err, semaphore.ErrNoSlot) }

// buffered collects a handler's many small writes, so that it needs a core only once.
func (a *backend) buffered(next http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := a.requestContext(r)
		defer cancel()

		if prob := waitForCore(ctx); prob != nil {
			prob.write(w)
			return
		}

		buf := &bufferedBody{ResponseWriter: w}
		next.ServeHTTP(buf, r)
		_, _ = w.Write(buf.Bytes())
	}
}

// bufferedBody buffers the body of a response, and passes the status and headers through.
type bufferedBody struct {
	http.ResponseWriter
	bytes.Buffer
}

// Write implements io.Writer.
func (k *bufferedBody) Write(p []byte) (int, error) { return k.Buffer.Write(p) }
