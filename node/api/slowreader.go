package api

import (
	"context"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"penstock/client/apitype"
	"penstock/internal/limit/semaphore"
)

// A large response stays in memory until its client has read it. Two rules keep slow readers from using up the
// memory or locking others out. Each route holds at most maxPages responses, and at most half of them for one
// actor. And while another request needs the slot, a client must read slowPart bytes within slowTime.
//
// A route that has once built a response of more than slowPart in one piece holds only maxLargePages from then on.
const (
	maxPages      = 32
	maxLargePages = 4
	slowPart      = 2 << 20
	slowTime      = 2 * time.Second
)

func newPageSlots() *semaphore.Fair { return semaphore.NewFair(maxPages, maxPages/2) }

// paged applies these rules to a handler whose responses can be large.
func (a *backend) paged(h handler) handler {
	usual := newPageSlots()
	few := semaphore.NewFair(maxLargePages, maxLargePages/2)
	serve := h.serve
	var large atomic.Bool

	h.serve = func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := a.requestContext(r)
		defer cancel()

		slot := pageSlot{of: usual, owner: actorOf(r)}
		if large.Load() {
			slot.of = few
		}
		if slot.enter(ctx) != nil {
			noPageSlot().write(w)
			return
		}
		defer slot.leave()

		serve(&slowReaderGuard{ResponseWriter: w, needed: slot.needed, large: &large}, r.WithContext(ctx))
	}
	return h
}

// streamed is paged for a response without a time limit, which holds one large record at a time.
func (a *backend) streamed(h handler) handler {
	slots := newPageSlots()
	serve := h.serve

	h.serve = func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := a.requestContext(r)
		defer cancel()

		slot := pageSlot{of: slots, owner: actorOf(r)}
		if slot.enter(ctx) != nil {
			noPageSlot().write(w)
			return
		}
		defer slot.leave()

		serve(&slowReaderGuard{ResponseWriter: w, needed: slot.needed}, r)
	}
	return h
}

func noPageSlot() *problem {
	return newProblem(http.StatusTooManyRequests, apitype.KindOverloaded, "overloaded",
		"too many responses are waiting for their clients to read them").notCommitted()
}

// slowReaderGuard aborts a response if the client reads slowly while needed reports true.
type slowReaderGuard struct {
	http.ResponseWriter
	needed func() bool  // called from another goroutine
	large  *atomic.Bool // if not nil, a write of more than slowPart sets it

	// The bytes of the current part, and the time that the client has taken for them.
	sent int
	took time.Duration
}

// Unwrap lets http.ResponseController reach the connection.
func (g *slowReaderGuard) Unwrap() http.ResponseWriter { return g.ResponseWriter }

// Write implements io.Writer.
func (g *slowReaderGuard) Write(p []byte) (written int, err error) {
	if len(p) > slowPart && g.large != nil {
		g.large.Store(true)
	}

	for part := range slices.Chunk(p, slowPart) {
		began := time.Now()
		n, err := g.writeWatched(part)
		written += n
		if err != nil {
			return written, err
		}

		g.sent += n
		g.took += time.Since(began)
		if g.sent >= slowPart {
			g.sent, g.took = 0, 0
		}
	}
	return written, nil
}

// writeWatched writes p, and interrupts the write if the client is too slow while its slot is needed.
func (g *slowReaderGuard) writeWatched(p []byte) (int, error) {
	late := time.NewTimer(slowTime - g.took)
	defer late.Stop()

	// Wait for the watcher before returning, so that it cannot interrupt the connection's next request.
	done := make(chan struct{})
	var watcher sync.WaitGroup
	defer watcher.Wait()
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
				late.Reset(slowTime)
			}
		}
	})

	return g.ResponseWriter.Write(p)
}

// pageSlot is one request's claim on a slot. enter and leave may be called again, but not concurrently.
type pageSlot struct {
	of    *semaphore.Fair
	owner string
	held  bool
}

func (p *pageSlot) enter(ctx context.Context) error {
	if p.held {
		return nil
	}

	err := p.of.Acquire(ctx, p.owner)
	p.held = err == nil
	return err
}

func (p *pageSlot) leave() {
	if p.held {
		p.held = false
		p.of.Release(p.owner)
	}
}

func (p *pageSlot) needed() bool { return p.of.Blocks(p.owner) }
