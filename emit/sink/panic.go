package sink

import (
	"errors"

	"penstock/internal/delivery"
)

// ErrPanicked stands for a panic that a sink has recovered from. It leaves out the panic's value, which may quote an event
// or a secret.
var ErrPanicked = errors.New("the attempt panicked, which is a bug in Penstock; see the node's log")

// Panicked is the result of an attempt that has panicked. The destination may have received the batch.
var Panicked = Result{Class: delivery.ClassTransient, Reason: ErrPanicked.Error()}

// OnPanic reports a recovered panic. It runs on top of the stack that has panicked, and must be safe for concurrent use.
type OnPanic func(value any)

// Recover ends a panic, reports it, and sets *err to ErrPanicked. It works only if it is deferred directly. A nil OnPanic
// lets the panic continue, because nobody would learn of it otherwise.
func (report OnPanic) Recover(err *error) {
	if report == nil {
		return
	}

	if value := recover(); value != nil {
		report(value)
		*err = ErrPanicked
	}
}
