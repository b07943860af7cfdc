// Package expr decides whether an emitter wants an event, by its types and its expression in the Common Expression
// Language (https://cel.dev). A [Transform] builds what an emitter sends, from expressions of the same language, and a
// [Classifier] judges the response.
//
// An expression sees only its event or its response: no clock, no environment and no other event. The CEL library parses it
// (parse.go). This package checks it (check.go) and evaluates it (docs/internals/design/delivery.md#expressions). Numbers are
// exact.
//
// Any consumer can send an expression in a search, so all work here is bounded. Compiling visits each part of the text
// once, and patterns are charged to a budget before they are compiled. During evaluation, each operation is charged
// before it runs.
//
// This is the only package that imports the CEL library. The state machine never uses it, because two versions might
// disagree. Instead, one node commits its verdicts to the log.
package expr

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"penstock/internal/delivery"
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
	// InTransform means that the event matches, and Reason is that of the emitter's Transform.
	InTransform bool
	// Missing names the missing or null field that caused a NoMatch. It is set only if the expression reads the field
	// with a dot, as in data.name.
	Missing string
	// Cost is in the units of MaxCost. An expression that the limit has stopped counts as MaxCost.
	Cost uint64
}

// PoisonReason returns the reason that the poison of a Failed verdict gets.
func (r Result) PoisonReason() string {
	if r.InTransform {
		return delivery.TransformFailed + r.Reason
	}
	return delivery.FilterFailed + r.Reason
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
	compiled, err := compile(s.Filter, verdict)
	if err != nil {
		return nil, err
	}
	f.expression = compiled.root
	return f, nil
}

// Validate reports every expression of the channel that does not compile. It completes spec.Channel.Validate.
func Validate(c *spec.Channel) error {
	var errs []error
	spent := 0
	for _, e := range c.Emitters {
		for _, p := range expressionsOf(&e) {
			compiled, err := compile(p.text, p.shape)
			if err != nil {
				errs = append(errs, fmt.Errorf("emitters[%s].%s: %w", e.Name, p.key, err))
			}

			spent += compiled.patternsCost
			if spent > maxChannelPatternsCost {
				errs = append(errs, fmt.Errorf("emitters[%s].%s: the patterns of the channel's filters need more than %v of memory by here; use fewer or simpler ones",
					e.Name, p.key, spec.Size(maxChannelPatternsCost)))
				return errors.Join(errs...)
			}
		}
	}
	return errors.Join(errs...)
}

// expressionsOf returns all expressions of an emitter.
func expressionsOf(e *spec.Emitter) []part {
	parts := partsOf(e.Transformation())
	if e.Filter != "" {
		parts = slices.Insert(parts, 0, part{key: "filter", text: e.Filter, shape: verdict})
	}
	if e.Webhook != nil && e.Webhook.Classify != "" {
		parts = append(parts, part{key: "webhook.classify", text: e.Webhook.Classify, shape: responseClass})
	}
	return parts
}

// ErrUnsupported means that a stored expression does not compile. The node that accepted it could compile it, so it comes
// from another version of Penstock. It says nothing about an event, and must not decide what happens to one.
var ErrUnsupported = errors.New("needs a newer version of Penstock")

// Unsupported wraps ErrUnsupported around the error from compiling the stored expression with the given spec key.
func Unsupported(key string, err error) error {
	return fmt.Errorf("%s %w, because it does not compile: %w", key, ErrUnsupported, err)
}

// CheckSupported returns an error that wraps ErrUnsupported if any expression of a stored emitter does not compile.
func CheckSupported(e *spec.Emitter) error {
	for _, p := range expressionsOf(e) {
		if _, err := compile(p.text, p.shape); err != nil {
			return Unsupported(p.key, err)
		}
	}
	return nil
}

// Match evaluates the filter for one event.
func (f *Filter) Match(in *Input) Result {
	switch {
	case f.none || !f.wantsType(in.event.Type):
		return Result{Verdict: NoMatch}
	case f.expression == nil:
		return Result{Verdict: Match}
	}
	return f.evaluate(&run{in: in, strict: !in.lenient})
}

// evaluate runs the filter and returns its verdict. A missing value gives NoMatch, while any other error, a panic or an
// excessive cost gives Failed.
func (f *Filter) evaluate(r *run) (result Result) {
	defer func() {
		// Without this, a single event could crash one owner of the emitter after another.
		if recover() != nil {
			result = Result{Verdict: Failed, Reason: "the evaluation met a bug in Penstock", Cost: r.spent}
		}
	}()

	matches, err := asBool(f.expression(r))
	switch {
	case r.spent > MaxCost:
		return Result{Verdict: Failed, Reason: errTooCostly.Error(), Cost: MaxCost}
	case err != nil && !errors.Is(err, errMissing):
		return Result{Verdict: Failed, Reason: err.Error(), Cost: r.spent}
	case err != nil:
		return Result{Verdict: NoMatch, Missing: r.missing, Cost: r.spent}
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
