package deadletter

import (
	"context"
	"encoding/json"
	"time"

	"penstock/dlq"
	"penstock/fsm"
)

// attemptsMethod is the request between nodes.
const attemptsMethod = "dlq.attempts"

// attemptsWithin bounds how long an owner may take to look into its volume: what the replicated state knows is said without it.
const attemptsWithin = 2 * time.Second

// Attempt is a failed attempt at a delivery, by a replay or before it was a dead letter, as it stands in answers.
type Attempt struct {
	At       time.Time `json:"at"`
	Class    string    `json:"class"`
	Status   int       `json:"status,omitempty"`
	Error    string    `json:"error"`
	Response []byte    `json:"response,omitempty"` // the beginning of the destination's answer
}

// Attempts are those that the owner's volume remembers of an open dead letter, oldest first; none when the owner does not answer, or knows of none.
func (s *Service) Attempts(ctx context.Context, d fsm.DeadLetter) []Attempt {
	ctx, cancel := context.WithTimeout(ctx, attemptsWithin)
	defer cancel()
	if d.Owner == s.deps.NodeID {
		return attemptsIn(s.deps.Volume, d.ID)
	}
	if d.Owner == "" {
		return nil
	}
	answer, err := s.deps.Cluster.Call(ctx, d.Owner, attemptsMethod, []byte(d.ID))
	var all []Attempt
	if err != nil || json.Unmarshal(answer, &all) != nil {
		return nil
	}
	return all
}

func (s *Service) handleAttempts(_ context.Context, _ string, id []byte) ([]byte, error) {
	return json.Marshal(attemptsIn(s.deps.Volume, string(id)))
}

func attemptsIn(v *dlq.Volume, id string) []Attempt {
	r, ok, err := v.Get(id)
	if err != nil || !ok {
		return nil
	}
	all := make([]Attempt, len(r.Attempts))
	for i, a := range r.Attempts {
		all[i] = Attempt{At: a.At, Class: a.Class.String(), Status: a.Status, Error: a.Reason, Response: a.Body}
	}
	return all
}
