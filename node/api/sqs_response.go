package api

import (
	"bytes"
	"context"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"penstock/internal/limit/cores"
	"penstock/node/sqs"
)

// sqsPart is the size from which a response is sent in parts. Escaping can make a message five times as large, so the
// node encodes the next part only when the client has read the last one.
const sqsPart = 32 << 10

var responseBuffers = sync.Pool{New: func() any { return new(bytes.Buffer) }}

// write sends the response and returns its status. It ignores connection errors, because they mean that the client is gone.
func (c *sqsCall) write(response sqs.Response) (status int) {
	response.RequestID = c.id
	c.hold(max(0, response.BodyBytes()-c.responseBytes)) // a body can be larger than the data of its event

	body := &sqsBody{call: c, ctx: context.Background(), part: responseBuffers.Get().(*bytes.Buffer), status: response.Status()}
	if c.responseBytes > cores.Free {
		var leave func()
		body.ctx, leave = c.withCore()
		defer leave()
	}

	if c.drain.announced.Load() {
		c.w.Header().Set("Connection", "close") // the client's next connection goes to another node
	}

	body.takeCore()
	sqs.Encode(body, c.w.Header(), c.r, response)
	if !body.begun {
		c.w.Header()["Content-Length"] = []string{strconv.Itoa(body.part.Len())}
	}

	cores.Leave(body.ctx)
	_ = body.send()
	responseBuffers.Put(body.part)
	return body.status
}

// sqsBody sends a response while it is encoded. If ctx asks for a core, it keeps that while the client keeps up, as
// offCore does.
type sqsBody struct {
	call   *sqsCall
	ctx    context.Context
	part   *bytes.Buffer
	status int
	begun  bool // the header is sent
	slow   bool // the client has once taken longer than a turn on the core
}

// Write implements io.Writer. A large p is a buffer of the encoder, so it is counted until the request ends.
func (b *sqsBody) Write(p []byte) (int, error) {
	if len(p) > sqsPart {
		b.call.hold(int64(len(p)))
	}

	for piece := range slices.Chunk(p, sqsPart) {
		b.part.Write(piece)
		if b.part.Len() < sqsPart {
			continue
		}

		if err := b.flush(); err != nil {
			return 0, err
		}

		// The caller goes on encoding when Write returns, which needs a core. flush may have given it up to wait for a slow
		// client, and otherwise this is where a long response lets other requests have their turn.
		b.takeCore()
	}
	return len(p), nil
}

// takeCore waits for a core, but continues without one after the deadline. The events are already leased, so a late
// response is better than none.
func (b *sqsBody) takeCore() { _ = cores.Step(b.ctx) }

func (b *sqsBody) flush() (err error) {
	if !b.slow {
		inTime, coreErr := cores.Briefly(b.ctx, func() { err = b.send() })
		b.slow = !inTime
		if coreErr == nil {
			return err
		}
	}

	cores.Leave(b.ctx)
	return b.send()
}

func (b *sqsBody) send() error {
	c := b.call
	if !b.begun {
		b.begun = true
		if b.part.Len() > smallRequest {
			c.hold(int64(b.part.Cap()))
			_ = http.NewResponseController(c.w).SetWriteDeadline(time.Now().Add(c.timeout()))
		}
		c.w.WriteHeader(b.status)
	}

	_, err := c.w.Write(b.part.Bytes())
	b.part.Reset()
	return err
}
