package spec

import (
	"slices"
	"strconv"
	"strings"
)

// MaxFilterBytes limits the text of an emitter's filter.
const MaxFilterBytes = 4096

// Selection holds the settings that select an emitter's events. This package treats Filter as plain text, so that a
// stored spec reads the same with every version of the CEL library. Package filter compiles it.
type Selection struct {
	Types    []string
	Filter   string
	Draining bool // selects no event
}

// Selection returns the selection for the events that are accepted under this version of the spec.
func (e *Emitter) Selection() Selection {
	if e.Draining {
		return Selection{Draining: true}
	}
	return Selection{Types: e.Types, Filter: e.Filter}
}

// All reports whether the selection is empty, and so selects every event.
func (s Selection) All() bool { return len(s.Types) == 0 && s.Filter == "" && !s.Draining }

// Equal reports whether both selections have the same settings.
func (s Selection) Equal(o Selection) bool {
	return s.Filter == o.Filter && s.Draining == o.Draining && slices.Equal(s.Types, o.Types)
}

func (e *Emitter) validateSelection(p *problems, path string) {
	p.types(path+".types", e.Types)
	if e.Types != nil && len(e.Types) == 0 {
		p.add(path+".types", "is empty; leave it out to deliver every type")
	}
	for i, t := range e.Types {
		if strings.Contains(strings.TrimSuffix(t, ".*"), "*") {
			p.add(path+".types["+strconv.Itoa(i)+"]", "%.64q: * is allowed only at the end and after a dot, as in order.*", t)
		}
	}
	if len(e.Filter) > MaxFilterBytes {
		p.add(path+".filter", "%d bytes, more than %d", len(e.Filter), MaxFilterBytes)
	}
}
