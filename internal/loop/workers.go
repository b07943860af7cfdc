package loop

import (
	"sync"
	"sync/atomic"
)

// Workers runs each function at once, like a go statement, but keeps finished goroutines for the next ones. A new
// goroutine must grow its stack several times, which can cost more than its work.
type Workers struct {
	next     chan func()
	closed   chan struct{}
	capacity atomic.Int64 // how many more goroutines may stay idle
	close    sync.Once
	running  sync.WaitGroup
}

// NewWorkers returns Workers that keep at most idle goroutines without work. The caller must close them.
func NewWorkers(idle int) *Workers {
	w := &Workers{next: make(chan func()), closed: make(chan struct{})}
	w.capacity.Store(int64(idle))
	return w
}

// Go starts f. It never blocks, and is safe for concurrent use.
func (w *Workers) Go(f func()) {
	select {
	case w.next <- f:
	default:
		w.running.Add(1)
		go w.work(f)
	}
}

func (w *Workers) work(f func()) {
	defer w.running.Done()
	for ; f != nil; f = w.await() {
		f()
	}
}

// await returns the next function, or nil if this goroutine is not needed.
func (w *Workers) await() func() {
	defer w.capacity.Add(1)
	if w.capacity.Add(-1) < 0 {
		return nil
	}

	select {
	case f := <-w.next:
		return f
	case <-w.closed:
		return nil
	}
}

// EndIdle ends the goroutines that wait for a function, which frees their stacks.
func (w *Workers) EndIdle() {
	for {
		select {
		case w.next <- nil:
		default:
			return
		}
	}
}

// Close waits for the running functions, and ends the goroutines. It may be called twice.
func (w *Workers) Close() {
	w.close.Do(func() { close(w.closed) })
	w.running.Wait()
}
