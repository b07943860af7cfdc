package spec

import (
	"maps"
	"slices"
	"strconv"

	"penstock/event"
)

// MaxSources bounds the sources of one channel.
const MaxSources = 16

// Source is a plugin that reads events from another system into the channel.
type Source struct {
	// Unique among the channel's sources and emitters.
	Name string `json:"name" yaml:"name" required:"true"`

	// The plugin that reads.
	Plugin Plugin `json:"plugin" yaml:"plugin" required:"true"`

	// Where a new source begins, as POSITION:RECORD[:closed] for each partition.
	StartOffsets map[string]string `json:"start_offsets,omitempty" yaml:"start_offsets"`
}

// HasSource reports whether one of the channel's sources has this name.
func (c *Channel) HasSource(name string) bool {
	return slices.ContainsFunc(c.Sources, func(s Source) bool { return s.Name == name })
}

func (c *Channel) normalizeSources() {
	c.Sources = nilIfEmpty(c.Sources)
	for i := range c.Sources {
		c.Sources[i].Plugin.normalize()
	}
}

func (c *Channel) validateSources(p *problems) {
	if len(c.Sources) > MaxSources {
		p.add("sources", "%d, more than %d", len(c.Sources), MaxSources)
	}

	// Sources share their names with the emitters, because a plugin is identified by its channel and name.
	used := map[string]bool{}
	for _, e := range c.Emitters {
		used[e.Name] = true
	}

	for i, s := range c.Sources {
		path := "sources[" + strconv.Itoa(i) + "]"
		if ValidName(s.Name) {
			path = "sources[" + s.Name + "]"
		}

		if used[s.Name] {
			p.add(path+".name", "is already used by another source or emitter of this channel")
		}
		used[s.Name] = true
		s.validate(p, path)
	}
}

func (s *Source) validate(p *problems, path string) {
	p.name(path+".name", s.Name)
	s.Plugin.validate(p, path+".plugin")
	for _, partition := range slices.Sorted(maps.Keys(s.StartOffsets)) {
		if len(partition) > event.MaxOffsetNameBytes {
			p.add(path+".start_offsets", "a partition name of %d bytes, more than %d", len(partition), event.MaxOffsetNameBytes)
		}
		if _, err := event.ParseSourceOffset(s.StartOffsets[partition]); err != nil {
			p.add(path+".start_offsets", "partition %.64q: %v", partition, err)
		}
	}
}
