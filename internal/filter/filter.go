// Package filter decides whether an emitter wants an event, by its types and its CEL expression.
//
// An expression sees the event only: no clock, no environment and no other event. Its cost is limited. This is the
// only package that imports the CEL library. The state machine never uses it, because two versions of the library
// might disagree. Instead, one node commits its verdicts to the log.
package filter

import (
	"errors"
	"fmt"
	"strings"

	"penstock/internal/spec"
)

// Verdict is the result of a filter for one event.
type Verdict uint8

// The verdicts.
const (
	NoMatch Verdict = iota
	Match
	// Failed means that the expression has no value for the event, for example because a field is missing. The event
	// does not match.
	Failed
	// TooCostly means that the evaluation was stopped at MaxCost. Nobody knows whether the event matches.
	TooCostly
)

// Filter is a compiled selection. It is safe for concurrent use.
type Filter struct {
	none       bool
	types      map[string]bool
	prefixes   []string
	expression *expression // nil if there is none
}

// Compile prepares a selection. An error names the line and column in the expression.
func Compile(s spec.Selection) (*Filter, error) {
	f := &Filter{none: s.Draining, types: map[string]bool{}}
	for _, t := range s.Types {
		if prefix, ok := strings.CutSuffix(t, "*"); ok {
			f.prefixes = append(f.prefixes, prefix)
		} else {
			f.types[t] = true
		}
	}
	if s.Filter == "" {
		return f, nil
	}
	var err error
	if f.expression, err = compileExpression(s.Filter); err != nil {
		return nil, err
	}
	return f, nil
}

// Validate reports every expression of the channel that does not compile. It completes spec.Channel.Validate.
func Validate(c *spec.Channel) error {
	var errs []error
	for _, e := range c.Emitters {
		if _, err := Compile(spec.Selection{Filter: e.Filter}); err != nil {
			errs = append(errs, fmt.Errorf("emitters[%s].filter: %w", e.Name, err))
		}
	}
	return errors.Join(errs...)
}

// Match returns the verdict, and the cost of the expression in the units of MaxCost.
func (f *Filter) Match(in *Input) (v Verdict, cost uint64) {
	switch {
	case f.none || !f.wantsType(in.event.Type):
		return NoMatch, 0
	case f.expression == nil:
		return Match, 0
	}
	return f.expression.evaluate(in)
}

func (f *Filter) wantsType(t string) bool {
	for _, prefix := range f.prefixes {
		if strings.HasPrefix(t, prefix) {
			return true
		}
	}
	return f.types[t] || len(f.types)+len(f.prefixes) == 0
}
