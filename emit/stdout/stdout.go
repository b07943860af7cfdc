// Package stdout writes each event as one line of structured CloudEvents JSON.
//
// It writes a batch in one piece, never interleaved with other emitters of this process. A pipe does not
// drop duplicates, so this kind has idempotent_by none.
package stdout

import (
	"context"
	"io"

	"penstock/emit/sink"
	"penstock/internal/delivery"
)

// Sink writes to one writer.
type Sink struct {
	w       io.Writer
	onPanic sink.OnPanic
}

// turn is a process-wide lock on standard output. It is a channel so that waiting can be cancelled.
var turn = make(chan struct{}, 1)

// midLine means that a failed write may have left half a line. Only the holder of turn may use it.
var midLine bool

// New returns a Sink that writes to w. onPanic may be nil.
func New(w io.Writer, onPanic sink.OnPanic) *Sink { return &Sink{w: w, onPanic: onPanic} }

// Deliver writes the batch's lines.
func (s *Sink) Deliver(ctx context.Context, b *sink.Batch) sink.Result {
	var lines []byte
	for i := range b.Deliveries {
		lines = append(b.Deliveries[i].Event.AppendStructured(lines), '\n')
	}

	select {
	case turn <- struct{}{}:
	case <-ctx.Done():
		return sink.Result{Class: delivery.ClassTransient, Reason: "standard output is busy"}
	}
	if ctx.Err() != nil {
		<-turn
		return sink.Result{Class: delivery.ClassTransient, Reason: "standard output is busy"}
	}

	// A write cannot be interrupted, so it runs in a goroutine that may outlive the attempt. That goroutine keeps the turn,
	// which means that there is at most one, and that no later batch overtakes it.
	written := make(chan error, 1)
	go func() {
		err := s.write(lines)
		<-turn
		written <- err
	}()

	select {
	case err := <-written:
		if err != nil {
			return sink.Result{Class: delivery.ClassTransient, Reason: "write standard output: " + err.Error()}
		}
		return sink.Result{OK: true}
	case <-ctx.Done():
		return sink.Result{Class: delivery.ClassTransient, Reason: "standard output is blocked"}
	}
}

// write ends any half line first, because the batch would otherwise count as delivered although nobody can parse its first
// event. The caller holds turn.
func (s *Sink) write(lines []byte) (err error) {
	defer s.onPanic.Recover(&err)

	wasMidLine := midLine
	if wasMidLine {
		lines = append([]byte{'\n'}, lines...)
	}

	midLine = true // in case Write panics
	n, err := s.w.Write(lines)
	midLine = wasMidLine
	if n > 0 {
		midLine = lines[n-1] != '\n'
	}
	return err
}

// Close does nothing, because the caller owns the writer.
func (s *Sink) Close() error { return nil }
