package spec

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// MaxFilterBytes limits the text of an emitter's filter, and of each of its other expressions.
const MaxFilterBytes = 4096

// Selection holds the settings that select an emitter's events. This package treats Filter as plain text, so that a
// stored spec reads the same with every version of the CEL library. Package expr compiles it.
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

// CheckTypePattern returns an error unless the text is an exact type, or a prefix such as order.*.
func CheckTypePattern(text string) error {
	if strings.Contains(strings.TrimSuffix(text, ".*"), "*") {
		return fmt.Errorf("%.64q: * is allowed only at the end and after a dot, as in order.*", text)
	}
	return nil
}

func (e *Emitter) validateSelection(p *problems, path string) {
	p.types(path+".types", e.Types)
	if e.Types != nil && len(e.Types) == 0 {
		p.add(path+".types", "is empty; leave it out to deliver every type")
	}
	for i, t := range e.Types {
		if err := CheckTypePattern(t); err != nil {
			p.add(path+".types["+strconv.Itoa(i)+"]", "%v", err)
		}
	}
	p.expression(path+".filter", e.Filter)
}
