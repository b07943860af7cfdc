package schema

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/santhosh-tekuri/jsonschema/v6"

	"penstock/internal/pattern"
)

// A step is roughly the work of applying one subschema to one value. These amounts count as one step, too.
const (
	namesPerStep   = 4   // names that a subschema requires
	choicesPerStep = 32  // values of an enum
	matchPerStep   = 128 // bytes of text times instructions of the pattern
	memoryPerStep  = 16  // bytes that it takes to compile an event's text with the format regex
)

var (
	errSteps = errors.New("step limit reached")
	errSlow  = errors.New("time limit reached")
)

// meter stops a running validation (docs/internals/design/ingest.md#schema-checks).
//
// The library takes no context, but it calls our code for formats and patterns. Every subschema therefore
// gets a format that calls spend. To stop, spend panics and run recovers. The callbacks cannot tell one
// caller from another, so each meter has its own compiled copy of the schema and one user at a time.
type meter struct {
	ctx     context.Context
	steps   int       // remaining
	until   time.Time // zero: only ctx limits the time
	stopped error
}

// run validates doc. If stopped is not nil, the validation did not finish and there is no result.
func (m *meter) run(s *jsonschema.Schema, doc any, steps int) (result, stopped error) {
	m.steps = steps
	m.stopped = nil
	defer func() {
		if stopped = m.stopped; stopped != nil {
			_ = recover()
		}
	}()
	return s.Validate(doc), nil
}

// spend charges steps. It panics to stop the validation once a limit is reached or the context has ended.
func (m *meter) spend(steps int) {
	m.steps -= steps
	switch {
	case m.steps < 0:
		m.stopped = errSteps
	case m.ctx.Err() != nil:
		m.stopped = fmt.Errorf("%w: %w", ErrUnchecked, m.ctx.Err())
	case !m.until.IsZero() && time.Until(m.until) < 0:
		m.stopped = errSlow
	default:
		return
	}
	panic(m.stopped)
}

// attach makes the library call the meter whenever it applies s. The meaning of s does not change.
func (m *meter) attach(s *jsonschema.Schema) {
	steps := 1 + len(s.AllOf) + len(s.AnyOf) + len(s.OneOf) + requiredNames(s)/namesPerStep
	if s.Enum != nil {
		steps += len(s.Enum.Values) / choicesPerStep
		// The library checks enum before format, so values outside the enum would bypass the meter.
		s.AllOf = append(s.AllOf, &jsonschema.Schema{Enum: s.Enum})
		s.Enum = nil
	}
	if s.UniqueItems {
		s.Extensions = append(s.Extensions, uniqueItems{m})
		s.UniqueItems = false
	}

	format := cmp.Or(s.Format, &jsonschema.Format{Validate: func(any) error { return nil }})
	s.Format = &jsonschema.Format{
		Name: format.Name,
		Validate: func(value any) error {
			m.spend(steps)
			// A parent pays for its children, because a child of the wrong type never reaches its format.
			switch v := value.(type) {
			case []any:
				m.spend(len(v))
			case map[string]any:
				m.spend(len(v))
			}
			return format.Validate(value)
		},
	}
}

// requiredNames counts the names that one error of s can list as missing.
func requiredNames(s *jsonschema.Schema) int {
	n := len(s.Required) + len(s.Dependencies) + len(s.DependentSchemas)
	for _, names := range s.DependentRequired {
		n += len(names)
	}
	for _, d := range s.Dependencies {
		names, _ := d.([]string)
		n += len(names)
	}
	return n
}

// meteredPattern is a regular expression whose matches are metered.
type meteredPattern struct {
	*matcher
	meter *meter
}

// compilePattern is the library's regular expression engine. It compiles the schema's patterns and, during a check, those
// strings of an event that have the format regex.
func (v *validator) compilePattern(text string) (jsonschema.Regexp, error) {
	compile := v.programs.get
	if v.ctx != nil {
		compile = func(text string) (*matcher, error) {
			return compileMatcher(text, func(cost int) bool { v.spend(cost / memoryPerStep); return true })
		}
	}

	m, err := compile(text)
	if err != nil {
		return nil, err
	}
	return &meteredPattern{m, &v.meter}, nil
}

func (p *meteredPattern) MatchString(text string) bool {
	for _, c := range p.conditions {
		if p.meter.match(c.program, text) != c.mustMatch {
			return false
		}
	}
	return true
}

func (m *meter) match(p *pattern.Program, text string) bool {
	steps := 1 + p.Instructions*len(text)/matchPerStep
	m.spend(steps)
	if steps <= quickSteps {
		return p.MatchString(text)
	}
	return p.MatchReader(meteredText{strings.NewReader(text), m})
}

// meteredText lets the meter stop a long match between two characters.
type meteredText struct {
	text  *strings.Reader
	meter *meter
}

func (t meteredText) ReadRune() (rune, int, error) {
	t.meter.spend(0)
	return t.text.ReadRune()
}
