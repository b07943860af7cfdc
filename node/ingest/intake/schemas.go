package intake

import (
	"sync"

	"penstock/fsm"
	"penstock/internal/spec"
	"penstock/internal/spec/schema"
)

// schemas caches the compiled schemas of each channel, for the most recently used version of its spec.
type schemas struct {
	mu struct {
		sync.Mutex
		byChannel map[uint64]compiledSchema
	}
}

type compiledSchema struct {
	version uint64
	get     func() (versions, error) // compiles at its first call, so that other channels do not wait for it
}

// of returns the channel's compiled schemas, or nil if it has none.
func (s *schemas) of(ch fsm.ChannelInfo) (versions, error) {
	if len(ch.Spec.Schema)+len(ch.Spec.Schemas) == 0 {
		return nil, nil
	}

	s.mu.Lock()
	c, ok := s.mu.byChannel[ch.Index]
	if !ok || c.version != ch.Version {
		unnamed, named := ch.Spec.Schema, ch.Spec.Schemas
		c = compiledSchema{ch.Version, sync.OnceValues(func() (versions, error) { return compile(unnamed, named) })}
		if s.mu.byChannel == nil {
			s.mu.byChannel = map[uint64]compiledSchema{}
		}
		s.mu.byChannel[ch.Index] = c
	}
	s.mu.Unlock()

	return c.get()
}

// versions holds a channel's schemas by spec.Channel.SchemaVersion.
type versions map[string]*schema.Schema

func compile(unnamed spec.RawJSON, named map[string]spec.RawJSON) (all versions, err error) {
	all = versions{}
	for version, text := range named {
		if all[version], err = schema.Compile(text); err != nil {
			return nil, err
		}
	}
	if len(unnamed) > 0 {
		all[""], err = schema.Compile(unnamed)
	}
	return all, err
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
