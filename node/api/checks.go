package api

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"

	"penstock/event"
	"penstock/fsm"
	"penstock/internal/cores"
	"penstock/internal/spec"
)

// schemas caches one compiled schema per channel, for the most recently used version of its spec.
type schemas struct {
	mu struct {
		sync.Mutex
		byChannel map[uint64]compiledSchema
	}
}

type compiledSchema struct {
	version uint64
	schema  *spec.Schema
	err     error
}

// of returns the channel's compiled schema, or nil if it has none.
func (s *schemas) of(ch fsm.ChannelInfo) (*spec.Schema, error) {
	if len(ch.Spec.Schema) == 0 {
		return nil, nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	c, ok := s.mu.byChannel[ch.Index]
	if !ok || c.version != ch.Version {
		c.version = ch.Version
		c.schema, c.err = spec.CompileSchema(ch.Spec.Schema)
		if s.mu.byChannel == nil {
			s.mu.byChannel = map[uint64]compiledSchema{}
		}
		s.mu.byChannel[ch.Index] = c
	}
	return c.schema, c.err
}

// forget drops the schemas of channels that are gone.
func (s *schemas) forget(exists func(index uint64) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for index := range s.mu.byChannel {
		if !exists(index) {
			delete(s.mu.byChannel, index)
		}
	}
}

// withoutID returns the ordinals of the events that arrived without a producer's id.
func withoutID(events []event.Event) (made []int) {
	for i := range events {
		if events[i].ServerID {
			made = append(made, i)
		}
	}
	return made
}

// validate checks the events against the channel's spec, and applies id_from to those listed in made. poison
// marks the invalid events that on_invalid: poison keeps, and is nil if there are none. The caller may validate
// the same events again under a newer spec.
func (a ingestAPI) validate(ctx context.Context, ch fsm.ChannelInfo, events []event.Event, made []int) (poison []bool, prob *problem) {
	schema, err := a.schemas.of(ch)
	if err != nil { // a node of another version accepted this schema
		return nil, newProblem(http.StatusInternalServerError, kindInternal, "the channel's schema cannot be used",
			err.Error()).notCommitted()
	}
	for i := range events {
		late := ctx.Err()
		if schema != nil { // checking a request can take seconds
			late = cores.GiveWay(ctx)
		}
		if late != nil {
			return nil, checkTimedOut()
		}
		e := &events[i]
		_, without := slices.BinarySearch(made, i)
		e.ServerID = e.ServerID || without
		field, reason, err := invalid(ctx, ch, schema, e)
		if isBusy(err) {
			return nil, busy(err)
		}
		if err != nil {
			return nil, checkTimedOut()
		}
		if ch.Spec.Semantics == spec.ExactlyOnce && e.ServerID {
			if field != "id" {
				field, reason = "id", "an exactly-once channel requires a producer's id on every event"
			}
			return nil, badEvent(i, field, reason)
		}
		if field == "" {
			continue
		}
		if ch.Spec.OnInvalid != "poison" {
			return nil, badEvent(i, field, reason)
		}
		if poison == nil {
			poison = make([]bool, len(events))
		}
		poison[i] = true
	}
	return poison, nil
}

func checkTimedOut() *problem {
	return newProblem(http.StatusServiceUnavailable, kindNotCommitted, "out of time", "the deadline passed while the events were checked").notCommitted()
}

// invalid returns the field in which an event violates the spec, and the reason. Both are empty for a valid
// event. It also derives the event's id. An error means that the request ran out of time first.
func invalid(ctx context.Context, ch fsm.ChannelInfo, schema *spec.Schema, e *event.Event) (field, reason string, err error) {
	derive := len(ch.Spec.IDFrom) > 0 && e.ServerID
	var doc any
	if derive || schema != nil {
		if err := cores.Spend(ctx, len(e.Data)); err != nil {
			return "", "", err
		}
		var err error
		if e.DataKind != event.DataJSON {
			field, reason = "data", "must be JSON because the channel has a schema or id_from"
		} else if doc, err = spec.DecodeJSON(e.Data); err != nil {
			field, reason = "data", err.Error()
		}
	}
	if derive && field == "" {
		id, err := spec.DeriveID(doc, ch.Spec.IDFrom)
		if err != nil {
			return "id", "cannot be derived from the data: " + err.Error(), nil
		}
		e.ID, e.ServerID = id, false
	}
	switch {
	case field != "":
	case len(ch.Spec.Types) > 0 && !slices.Contains(ch.Spec.Types, e.Type):
		return "type", fmt.Sprintf("type %.128q is not among the channel's types", e.Type), nil
	case schema != nil:
		err := schema.Check(ctx, doc)
		if errors.Is(err, spec.ErrUnchecked) {
			return "", "", err
		}
		if err != nil {
			return "data", "does not satisfy the channel's schema: " + err.Error(), nil
		}
	}
	return field, reason, nil
}
