package deadletter

import (
	"context"
	"slices"
	"time"

	"penstock/client/apitype"
	"penstock/cluster/peer"
	"penstock/dlq"
	"penstock/event"
	"penstock/fsm"
	"penstock/internal/calendar"
	"penstock/internal/delivery"
	"penstock/internal/untrusted"
)

// attemptsMethod asks an owner for a dead letter's attempts.
const attemptsMethod peer.Method[string, []Attempt] = "dlq.attempts"

// attemptsTimeout limits the wait for the owner.
const attemptsTimeout = 2 * time.Second

// Attempt is a failed delivery attempt or replay.
type Attempt struct {
	At       time.Time      `json:"at"`
	Class    string         `json:"class"`
	Status   int            `json:"status,omitempty"`
	Error    string         `json:"error"`
	Response untrusted.Text `json:"response,omitzero"` // the beginning of the destination's response
	// FirstFailed is set in the oldest attempt of a record. It is before At if the record has forgotten older attempts.
	FirstFailed time.Time `json:"first_failed,omitzero"`
	// Rebuilt is set in the oldest attempt of a record that was rebuilt from the log, and so lacks earlier responses.
	Rebuilt bool `json:"rebuilt,omitempty"`
}

// AttemptOf converts an attempt as an emitter remembers it.
func AttemptOf(a delivery.Attempt) Attempt {
	return Attempt{At: a.At, Class: a.Class.String(), Status: a.Status, Error: a.Reason, Response: a.Body}
}

// For describes the attempt for the API. Only a consumer of the channel gets the response.
func (a Attempt) For(consumer bool, cal calendar.Calendar) apitype.Failure {
	return apitype.Failure{
		At:       cal.Timestamp(a.At.UnixNano()),
		Class:    a.Class,
		Status:   a.Status,
		Error:    a.Error,
		Response: a.Response.For(consumer),
	}
}

// Attempts returns the attempts stored in the owner's volume, oldest first. It leaves them out if the owner does not
// respond within two seconds.
func (s *Service) Attempts(ctx context.Context, d fsm.FailedDelivery) []Attempt {
	ctx, cancel := context.WithTimeout(ctx, attemptsTimeout)
	defer cancel()

	var all []Attempt
	if d.Owner != "" {
		all, _ = attemptsMethod.Call(ctx, s.deps.Cluster, d.Owner, d.ID)
	}
	if d.StuckEvents > 0 {
		all = s.withLatest(ctx, &d, all)
	}

	paths := NewPathHider(s.deps.Machine)
	for i := range all {
		all[i].Response = paths.Hide(d.EmitterRef, all[i].Response)
	}
	return all
}

// withLatest adds the latest failure of a stuck batch if its record lacks it. That is so while the batch has retries left, or
// if it was parked below feature level 2. Only the emitter's Run may then know the response.
func (s *Service) withLatest(ctx context.Context, d *fsm.FailedDelivery, all []Attempt) []Attempt {
	if n := len(all); n == 0 || all[n-1].At.UnixNano() < d.At {
		all = append(all, Attempt{At: time.Unix(0, d.At), Class: d.Class.String(), Status: int(d.Status), Error: d.Reason})
	}

	if last := &all[len(all)-1]; last.Response.Len() == 0 {
		w, _ := s.deps.Pending.Inspect(ctx, d.Owner, d.EmitterRef, d.Seq, 0)
		last.Response = w.Response
		last.Rebuilt = last.Rebuilt && w.Response.Len() == 0
	}
	return all
}

// responseOf returns the response to the failure that the replicated state has as the cause of d.
func responseOf(d *fsm.FailedDelivery, key event.IDKey, attempts []Attempt) untrusted.Text {
	for _, a := range slices.Backward(attempts) {
		if delivery.FingerprintOf(key, delivery.Attempt{Class: d.Class, Status: a.Status, Reason: a.Error, Body: a.Response}) == d.Fingerprint {
			return a.Response
		}
	}

	// The fingerprint is from an earlier release, whose replays left the cause alone.
	for _, a := range slices.Backward(attempts) {
		if a.At.UnixNano() <= d.At {
			return a.Response
		}
	}
	return untrusted.Text{}
}

func (s *Service) attemptsHere(_ context.Context, id string) ([]Attempt, error) {
	return attemptsIn(s.deps.Machine, s.deps.Volume, id), nil
}

func attemptsIn(m *fsm.Machine, v *dlq.Volume, id string) []Attempt {
	r, ok, err := v.Get(id)
	if err != nil || !ok {
		return nil
	}
	forgetIfShrunk(m, &r)

	var all []Attempt
	for _, a := range r.Attempts {
		all = append(all, AttemptOf(a))
	}
	if len(all) == 0 && r.Rebuilt() && r.AttemptCount > 0 {
		all = append(all, Attempt{At: r.LastFailedAt, Class: r.Class.String(), Status: r.Status, Error: r.Reason})
	}

	if len(all) > 0 {
		all[0].FirstFailed = r.FirstFailedAt
		all[0].Rebuilt = r.Rebuilt()
	}
	return all
}
