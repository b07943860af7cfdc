// Package filter decides whether an emitter wants an event, by its types and its expression in the Common Expression
// Language (https://cel.dev).
//
// An expression sees the event only: no clock, no environment and no other event. The CEL library parses and checks
// it, and this package evaluates it (decision 0032). Numbers are exact. Each operation pays its cost before it runs,
// so every evaluation ends.
//
// This is the only package that imports the CEL library. The state machine never uses it, because two versions might
// disagree. Instead, one node commits its verdicts to the log.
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
	// Failed means that nobody knows whether the event matches. A missing or null field is NoMatch instead.
	Failed
)

// Result is the outcome of one evaluation.
type Result struct {
	Verdict Verdict
	// Reason is set for Failed. It names a position in the expression, and never quotes the event.
	Reason string
	// Cost is in the units of MaxCost. It equals MaxCost if the limit stopped the evaluation.
	Cost uint64
}

// Filter is a compiled selection. It is safe for concurrent use.
type Filter struct {
	none       bool
	types      map[string]bool
	prefixes   []string
	expression node // nil if there is none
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
	if f.expression, err = compile(s.Filter); err != nil {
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

// Match decides one event.
func (f *Filter) Match(in *Input) Result {
	switch {
	case f.none || !f.wantsType(in.event.Type):
		return Result{Verdict: NoMatch}
	case f.expression == nil:
		return Result{Verdict: Match}
	}
	return f.evaluate(&run{in: in})
}

func (f *Filter) evaluate(r *run) (result Result) {
	defer func() {
		if recover() != nil { // or one event would end each owner of the emitter in turn
			result = Result{Verdict: Failed, Reason: "the evaluation met a bug in Penstock", Cost: r.spent}
		}
	}()
	matches, err := asBool(f.expression(r))
	switch {
	case r.spent > MaxCost:
		return Result{Verdict: Failed, Reason: errTooCostly.Error(), Cost: MaxCost}
	case err != nil && !errors.Is(err, errMissing):
		return Result{Verdict: Failed, Reason: err.Error(), Cost: r.spent}
	case matches:
		return Result{Verdict: Match, Cost: r.spent}
	}
	return Result{Verdict: NoMatch, Cost: r.spent}
}

func (f *Filter) wantsType(t string) bool {
	for _, prefix := range f.prefixes {
		if strings.HasPrefix(t, prefix) {
			return true
		}
	}
	return f.types[t] || len(f.types)+len(f.prefixes) == 0
}
