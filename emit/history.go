package emit

import (
	"slices"

	"penstock/internal/delivery"
	"penstock/internal/untrusted"
)

// historyKept bounds the attempts that are remembered for a dead letter.
const historyKept = 8

// remember adds an attempt to the history kept for a dead letter. When memory is short, only the latest attempt is kept.
func (m *memory) remember(batch *trackedBatch, out Outcome, body untrusted.Text) {
	a := delivery.Attempt{
		At:     out.At,
		Class:  out.Class,
		Status: out.Status,
		Cause:  out.Cause,
		Reason: out.Reason,
		Body:   body,
	}

	if !m.historiesFit(attemptBytes(a)) {
		m.forget(batch)
	}
	if len(batch.history) == historyKept {
		m.remembered -= attemptBytes(batch.history[0])
		batch.history = slices.Delete(batch.history, 0, 1)
	}
	m.remembered += attemptBytes(a)
	batch.history = append(batch.history, a)
}

// responseTo returns the response to the failure that out reports, if the batch remembers it.
func (batch *trackedBatch) responseTo(out *Outcome) untrusted.Text {
	if n := len(batch.history); n > 0 && batch.history[n-1].Reason == out.Reason {
		return batch.history[n-1].Body
	}
	return untrusted.Text{}
}

// shedResponse drops the response body of the attempt that was just remembered, if memory is short. It is only for a batch
// that waits for a retry, so that a dead letter always has its last response.
func (m *memory) shedResponse(batch *trackedBatch) {
	if n := len(batch.history); n > 0 && !m.historiesFit(0) {
		m.remembered -= batch.history[n-1].Body.Len()
		batch.history[n-1].Body = untrusted.Text{}
	}
}

// forgetResponses drops the response bodies of all remembered attempts.
func (m *memory) forgetResponses(batch *trackedBatch) {
	for i := range batch.history {
		m.remembered -= batch.history[i].Body.Len()
		batch.history[i].Body = untrusted.Text{}
	}
}

func (m *memory) historiesFit(more int) bool {
	total := m.remembered + more
	return total <= m.limit/2 && m.histories.Grow(total, 100)
}

func (m *memory) forget(batch *trackedBatch) {
	for i := range batch.history {
		m.remembered -= attemptBytes(batch.history[i])
	}
	batch.history = nil
}

func (m *memory) forgetLatest(batch *trackedBatch) {
	if n := len(batch.history) - 1; n >= 0 {
		m.remembered -= attemptBytes(batch.history[n])
		batch.history = batch.history[:n]
	}
}

func attemptBytes(a delivery.Attempt) int { return 96 + len(a.Reason) + a.Body.Len() }
