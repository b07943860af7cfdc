package api

import (
	"context"
	"net/http"
	"slices"
	"sync"
	"time"

	"penstock/client/apitype"
	"penstock/internal/cores"
)

// A large answer stays in memory until its client has read it. Two rules keep slow readers from using up the
// memory or locking others out. Each route holds at most maxPages answers, and at most half of them for one
// actor. And while another request needs the slot, a client must read slowPart bytes within slowTime.
const (
	maxPages = 32
	slowPart = 2 << 20
	slowTime = 2 * time.Second
)

func newPageSlots() *cores.Slots { return cores.NewSlots(maxPages, maxPages/2) }

// paged applies these rules to a handler whose answers can be large.
func (a *backend) paged(h handler) handler {
	slots, serve := newPageSlots(), h.serve
	h.serve = func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := a.requestContext(r)
		defer cancel()
		slot := pageSlot{of: slots, owner: actorOf(r)}
		if slot.enter(ctx) != nil {
			noPageSlot().write(w)
			return
		}
		defer slot.leave()
		serve(slowReaderGuard{w, slot.needed}, r.WithContext(ctx))
	}
	return h
}

func noPageSlot() *problem {
	return newProblem(http.StatusTooManyRequests, apitype.KindOverloaded, "overloaded",
		"too many answers are waiting for their clients to read them").notCommitted()
}

// slowReaderGuard aborts an answer if the client reads slowly while needed reports true.
type slowReaderGuard struct {
	http.ResponseWriter
	needed func() bool // called from another goroutine
}

// Unwrap lets http.ResponseController reach the connection.
func (g slowReaderGuard) Unwrap() http.ResponseWriter { return g.ResponseWriter }

// Write implements io.Writer.
func (g slowReaderGuard) Write(p []byte) (written int, err error) {
	late, done := time.NewTicker(slowTime), make(chan struct{})
	defer late.Stop()
	var watcher sync.WaitGroup
	defer watcher.Wait() // it must not touch the connection's next request
	defer close(done)
	watcher.Go(func() {
		for {
			select {
			case <-done:
				return
			case <-late.C:
				if g.needed() {
					_ = http.NewResponseController(g.ResponseWriter).SetWriteDeadline(time.Now())
				}
			}
		}
	})
	for part := range slices.Chunk(p, slowPart) {
		n, err := g.ResponseWriter.Write(part)
		if written += n; err != nil {
			return written, err
		}
		late.Reset(slowTime)
	}
	return written, nil
}

// pageSlot is one request's claim on a slot. enter and leave may be repeated, but not concurrently.
type pageSlot struct {
	of    *cores.Slots
	owner string
	held  bool
}

func (p *pageSlot) enter(ctx context.Context) error {
	if p.held {
		return nil
	}
	err := p.of.Enter(ctx, p.owner)
	p.held = err == nil
	return err
}

func (p *pageSlot) leave() {
	if p.held {
		p.held = false
		p.of.Leave(p.owner)
	}
}

func (p *pageSlot) needed() bool { return p.of.Blocks(p.owner) }
