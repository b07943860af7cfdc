package intake

import (
	"sync"

	"penstock/fsm"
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
