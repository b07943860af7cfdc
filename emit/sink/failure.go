package sink

import (
	"iter"
	"time"

	"penstock/internal/delivery"
	"penstock/internal/untrusted"
)

// Failure is the failure of one event in a batch. Its class is never ClassNone.
type Failure struct {
	Class  delivery.Class
	Cause  delivery.Cause
	Reason string
	Body   untrusted.Text
	// Status and RetryAfter are as in Result. They are set only if the event had a request of its own.
	Status     int
	RetryAfter time.Duration
}

// Of returns the result for one event of the batch.
func (r Result) Of(seq uint64) Result {
	if r.Failures == nil {
		return r
	}

	f, failed := r.Failures[seq]
	return Result{
		OK:         !failed,
		Class:      f.Class,
		Cause:      f.Cause,
		Reason:     f.Reason,
		Body:       f.Body,
		Status:     f.Status,
		RetryAfter: f.RetryAfter,
	}
}

// Runs splits deliveries into runs of neighbours with the same result.
func (r Result) Runs(deliveries []Delivery) iter.Seq2[[]Delivery, Result] {
	return func(yield func([]Delivery, Result) bool) {
		for rest := deliveries; len(rest) > 0; {
			n := 1
			first := rest[0].Seq
			for n < len(rest) && r.Failures[rest[n].Seq] == r.Failures[first] {
				n++
			}
			if !yield(rest[:n:n], r.Of(first)) {
				return
			}
			rest = rest[n:]
		}
	}
}
