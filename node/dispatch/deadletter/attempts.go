package deadletter

import (
	"context"
	"time"

	"penstock/client/apitype"
	"penstock/cluster/peer"
	"penstock/dlq"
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

// Attempts returns the attempts stored in the owner's volume, oldest first. It returns nil if the owner does not
// respond within two seconds.
func (s *Service) Attempts(ctx context.Context, d fsm.FailedDelivery) []Attempt {
	ctx, cancel := context.WithTimeout(ctx, attemptsTimeout)
	defer cancel()

	// A stuck batch has no record, so only its last attempt is known.
	if d.StuckEvents > 0 {
		w, _ := s.deps.Pending.Inspect(ctx, d.Owner, d.EmitterRef, d.Seq, 0)
		return []Attempt{{At: time.Unix(0, d.At), Class: d.Class.String(), Status: int(d.Status), Error: d.Reason, Response: w.Response}}
	}
	if d.Owner == "" {
		return nil
	}

	all, err := attemptsMethod.Call(ctx, s.deps.Cluster, d.Owner, d.ID)
	if err != nil {
		return nil
	}
	return all
}

func (s *Service) attemptsHere(_ context.Context, id string) ([]Attempt, error) {
	return attemptsIn(s.deps.Volume, id), nil
}

func attemptsIn(v *dlq.Volume, id string) []Attempt {
	r, ok, err := v.Get(id)
	if err != nil || !ok {
		return nil
	}

	all := make([]Attempt, len(r.Attempts))
	for i, a := range r.Attempts {
		all[i] = AttemptOf(a)
	}
	if len(all) > 0 {
		all[0].FirstFailed = r.FirstFailedAt
	}
	return all
}
