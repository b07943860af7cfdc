// Package logbuffer keeps a slow or blocked log output from stalling the goroutines that log.
//
// While the output keeps up, a line has been written by the time Write returns, so a panic or a kill loses nothing.
// Otherwise lines wait in a bounded queue, which drops the oldest first. Lines are never split or reordered.
package logbuffer

import (
	"bytes"
	"io"
	"sync"
	"time"
)

const (
	// maxBytes limits the queue. The newest line is kept even if it is longer.
	maxBytes = 1 << 20

	// waitPerSecond is how long Write may wait for the output in each second. A timeout for each line would not be enough,
	// because a slow output could stay just below it.
	waitPerSecond = 50 * time.Millisecond

	// flushTimeout is how long a blocked output can delay the exit of the process.
	flushTimeout = time.Second
)

// Writer is a queue of lines in front of an output. It is safe for concurrent use, and runs a goroutine only while it has
// lines to write.
type Writer struct {
	out       io.Writer
	reportGap func(lines uint64)

	mu       sync.Mutex
	queue    [][]byte
	bytes    int
	drained  chan struct{} // closed when all lines are written; nil while there are none
	dropped  uint64
	reported uint64

	windowStart time.Time
	waited      time.Duration // since windowStart
}

// New returns a Writer for out. It calls reportGap at each place where lines are missing, and that function may write
// directly to out.
func New(out io.Writer, reportGap func(lines uint64)) *Writer {
	return &Writer{out: out, reportGap: reportGap}
}

// Write queues one line. It never fails.
func (w *Writer) Write(line []byte) (int, error) {
	drained, patience := w.enqueue(bytes.Clone(line))
	if patience <= 0 {
		return len(line), nil
	}

	began := time.Now()
	await(drained, patience)

	w.mu.Lock()
	defer w.mu.Unlock()
	w.waited += time.Since(began)
	return len(line), nil
}

// enqueue adds a line to the queue, and returns how long the caller may wait for the queue to drain.
func (w *Writer) enqueue(line []byte) (drained <-chan struct{}, patience time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()

	for len(w.queue) > 0 && w.bytes+len(line) > maxBytes {
		w.popLocked()
		w.dropped++
	}
	w.queue = append(w.queue, line)
	w.bytes += len(line)

	// Don't wait for an output that is already behind.
	if w.drained != nil {
		return w.drained, 0
	}
	w.drained = make(chan struct{})
	go w.drain()

	if time.Since(w.windowStart) >= time.Second {
		w.windowStart, w.waited = time.Now(), 0
	}
	return w.drained, waitPerSecond - w.waited
}

func (w *Writer) popLocked() []byte {
	line := w.queue[0]
	w.queue[0] = nil
	w.queue = w.queue[1:]
	w.bytes -= len(line)
	return line
}

// drain writes lines until the queue is empty.
func (w *Writer) drain() {
	for {
		line, gap, ok := w.next()
		if !ok {
			return
		}

		if gap > 0 {
			w.reportGap(gap)
		}
		if _, err := w.out.Write(line); err != nil {
			w.mu.Lock()
			w.dropped++
			w.reported -= gap // The report was probably lost too.
			w.mu.Unlock()
		}
	}
}

// next takes the oldest line, along with the number of lines that are missing before it. If there is none, it marks the
// queue as drained.
func (w *Writer) next() (line []byte, gap uint64, ok bool) {
	w.mu.Lock()
	defer w.mu.Unlock()

	if len(w.queue) == 0 {
		close(w.drained)
		w.drained = nil
		return nil, 0, false
	}

	gap = w.dropped - w.reported
	w.reported = w.dropped
	return w.popLocked(), gap, true
}

// Flush waits up to a second for the queue to drain. Call it before the process exits.
func (w *Writer) Flush() {
	w.mu.Lock()
	drained := w.drained
	w.mu.Unlock()

	if drained != nil {
		await(drained, flushTimeout)
	}
}

// Dropped returns the number of lines that did not fit into the queue, or that the output rejected.
func (w *Writer) Dropped() uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.dropped
}

func await(done <-chan struct{}, limit time.Duration) {
	select {
	case <-done:
	case <-time.After(limit):
	}
}
