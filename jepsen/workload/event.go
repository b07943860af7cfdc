package workload

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math/rand/v2"

	"penstock/jepsen/history"
)

// Payload is the data of an event. It has all that a filter or a destination needs, even if the event gets a new id.
type Payload struct {
	Process string          `json:"process"` // the writer
	N       uint64          `json:"n"`
	Key     string          `json:"key,omitempty"`
	Type    string          `json:"type,omitempty"`
	Tenant  string          `json:"tenant,omitempty"`
	Trouble history.Trouble `json:"trouble,omitempty"`
	// Amount is a number, except in a garbled event.
	Amount any    `json:"amount"`
	Pad    string `json:"pad"`
}

// Source returns the source of the event that the payload was written for.
func (p Payload) Source() string { return "/jepsen/" + p.Process }

// ID returns the id of that event.
func (p Payload) ID() string { return fmt.Sprintf("%s-%d", p.Process, p.N) }

// JSON encodes the payload.
func (p Payload) JSON() []byte {
	b, _ := json.Marshal(p) // its types cannot fail
	return b
}

// NewPayload returns the data of a writer's n-th event, with padding that differs in size.
func NewPayload(r *rand.Rand, process string, n uint64, t history.Trait) Payload {
	const letters = "abcdefghijklmnopqrstuvwxyz0123456789"
	size := 16 + r.IntN(240)
	if r.IntN(50) == 0 {
		size = 4096 + r.IntN(8192)
	}

	pad := make([]byte, size)
	for i := range pad {
		pad[i] = letters[r.IntN(len(letters))]
	}

	p := Payload{
		Process: process,
		N:       n,
		Key:     cmp.Or(t.Key, process),
		Type:    cmp.Or(t.Type, "jepsen.event"),
		Tenant:  t.Tenant,
		Trouble: t.Trouble,
		Amount:  n,
		Pad:     string(pad),
	}
	if t.Garbled {
		p.Amount = "many"
	}
	return p
}
