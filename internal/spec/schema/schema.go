// Package schema compiles the JSON Schemas of channels and checks events against them. Both come from users, so it limits
// the memory and the CPU time that the underlying library may spend on either.
package schema

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"reflect"
	"runtime"
	"strconv"
	"strings"
	"time"

	"github.com/santhosh-tekuri/jsonschema/v6"
	"golang.org/x/text/language"
	"golang.org/x/text/message"

	"penstock/internal/humanize"
	"penstock/internal/limit/cores"
)

// Limits on a schema, checked when it is applied. docs/reference/limits.md lists them. Do not lower them: every node
// must still be able to compile the schemas of stored specs.
const (
	MaxBytes        = 64 << 10
	maxSchemaDepth  = 64
	maxSchemaVisits = 10_000 // subschemas that apply to one value; allOf and $ref multiply them
	maxPattern      = 10_000 // instructions of one pattern; "x{1000}" has a thousand
)

// Limits on the check of one event.
const (
	maxSteps = 2_000_000

	// The budgets of a check without a CPU slot, and in a normal one.
	freeSteps  = 256
	freeTime   = 200 * time.Microsecond
	quickSteps = 10_000
	quickTime  = 10 * time.Millisecond

	// explainSteps limits the search for the location of a violation, which keeps every error in memory.
	explainSteps = 100_000

	// maxRecursion limits the library's call depth, because a stack overflow would end the process.
	maxRecursion = 40_000

	// maxProblems and maxProblemBytes limit the error message.
	maxProblems     = 3
	maxProblemBytes = 512

	// maxDigits and maxExponent limit numbers, because the library compares them exactly.
	maxDigits   = 1000
	maxExponent = 1000
)

// ErrUnchecked means that the request ran out of time before a check finished. The value may be valid.
var ErrUnchecked = errors.New("schema check did not finish")

// Schema is a compiled JSON Schema. It is safe for concurrent use.
type Schema struct {
	doc      any
	base     string
	misread  error
	programs *programs
	idle     chan *validator // copies that no check is using; more are compiled on demand
}

// validator is one compiled copy of a schema, for one check at a time.
type validator struct {
	meter
	programs   *programs
	schema     *jsonschema.Schema
	negated    *jsonschema.Schema // {"not": schema}; inside "not", the library keeps no error details
	chain      int                // the longest chain of subschemas that apply to one value
	subschemas subschemas
}

// Compile compiles a JSON Schema, as draft 2020-12 unless $schema names another draft. It rejects external references,
// except as Misread describes, and schemas that exceed the limits in docs/reference/limits.md. Only CompileWithin limits the
// memory, so that a stored schema still compiles if a later release counts its cost differently.
func Compile(raw []byte) (*Schema, error) { return CompileWithin(raw, &Budget{math.MaxInt}) }

// CompileWithin is Compile for a new schema, whose memory it charges to the budget.
func CompileWithin(raw []byte, b *Budget) (*Schema, error) {
	if len(raw) > MaxBytes {
		return nil, fmt.Errorf("%d bytes, more than %d", len(raw), MaxBytes)
	}
	doc, err := DecodeJSON(raw)
	if err != nil {
		return nil, err
	}

	if d := depthOf(doc); d > maxSchemaDepth {
		return nil, fmt.Errorf("nested %d levels deep, more than %d", d, maxSchemaDepth)
	}
	if !b.spendSchema(doc) {
		return nil, errSchemasCost
	}

	patterns := &programs{byText: map[string]*matcher{}, budget: b}
	s := &Schema{doc: doc, programs: patterns, idle: make(chan *validator, 2*runtime.GOMAXPROCS(0))}
	v, err := s.compileFirst()
	if b.Exceeded() {
		// The library's error would blame a single pattern.
		return nil, errSchemasCost
	}
	if err != nil && patterns.hasBadSyntax {
		return nil, fmt.Errorf("%w; %s", err, dialectHint)
	}
	if err != nil {
		return nil, err
	}

	patterns.budget = nil
	s.idle <- v
	return s, nil
}

// negatedName is the URL by which the compiler knows the schema's negation.
const negatedName = "urn:penstock:negated"

// newValidator compiles doc as the document at the URL base.
func newValidator(doc any, base string, patterns *programs) (*validator, error) {
	v := &validator{programs: patterns}
	c := jsonschema.NewCompiler()
	c.DefaultDraft(jsonschema.Draft2020)
	c.UseLoader(noLoader{})
	c.UseRegexpEngine(v.compilePattern)

	var err error
	if v.schema, err = compile(c, base, doc); err != nil {
		return nil, err
	}
	if v.negated, err = compile(c, negatedName, map[string]any{"not": map[string]any{"$ref": base}}); err != nil {
		return nil, err
	}

	all, err := boundedSubschemas(v.schema, doc)
	if err != nil {
		return nil, err
	}
	for s, r := range all {
		v.attach(s)
		v.chain = max(v.chain, r.chain)
	}
	v.subschemas = all
	return v, nil
}

func compile(c *jsonschema.Compiler, name string, doc any) (*jsonschema.Schema, error) {
	if err := c.AddResource(name, doc); err != nil {
		return nil, err
	}
	s, err := c.Compile(name)
	if err == nil {
		return s, nil
	}

	var invalid *jsonschema.SchemaValidationError
	var all *jsonschema.ValidationError
	if errors.As(err, &invalid) && errors.As(invalid.Err, &all) {
		return nil, errors.New(problemsOf(all))
	}
	if load, ok := errors.AsType[*jsonschema.LoadURLError](err); ok {
		return nil, outsideError(strings.TrimPrefix(load.URL, pathBase))
	}

	text := strings.ReplaceAll(err.Error(), pathBase, "")
	return nil, errors.New(humanize.Truncate(strings.Join(strings.Fields(text), " "), maxProblemBytes))
}

// Check validates a value from DecodeJSON. The check, and any wait for a CPU slot (package cores), ends with
// ctx. The error then wraps ErrUnchecked. Any other error means that the value is invalid.
//
// The cost of a check is not known in advance, so Check tries it without a slot, then in a normal slot, and finally in a
// slot for long work, each time with a larger budget.
func (s *Schema) Check(ctx context.Context, doc any) error {
	return s.CheckDecoded(ctx, doc, func() any { return doc })
}

// CheckDecoded is Check for a value that decodeAgain can reproduce. A decoded value takes up to fifty times the memory of its
// text, and any number of requests may wait for a slot, so it drops the value before each wait. The caller must not keep it either.
func (s *Schema) CheckDecoded(ctx context.Context, doc any, decodeAgain func() any) error {
	// Compiling another copy needs a slot, so try without one only if a copy is idle.
	began := time.Now()
	result := errSlow
	if len(s.idle) > 0 {
		result = s.check(ctx, doc, freeSteps, began.Add(freeTime))
	}

	// Charge the request for that time, because many small checks add up.
	if err := cores.Spend(ctx, int(cores.Free*time.Since(began)/freeTime)); err != nil {
		return fmt.Errorf("%w: %w", ErrUnchecked, err)
	}
	if !overBudget(result) {
		return result
	}

	if err := cores.Step(ctx); err != nil {
		return fmt.Errorf("%w: %w", ErrUnchecked, err)
	}
	doc = decodeAgain()
	result = s.check(ctx, doc, quickSteps, time.Now().Add(quickTime))
	if !overBudget(result) {
		return result
	}

	return s.CheckLarge(ctx, func() (any, error) { return decodeAgain(), nil })
}

// CheckLarge is Check for a value that is too costly to decode more than once, so it goes straight to a slot for long work. An
// error of decode is returned as it is.
func (s *Schema) CheckLarge(ctx context.Context, decode func() (any, error)) (result error) {
	err := cores.Long(ctx, func() {
		var doc any
		if doc, result = decode(); result == nil {
			result = s.check(ctx, doc, maxSteps, time.Time{})
		}
	})
	if err != nil {
		return fmt.Errorf("%w: %w", ErrUnchecked, err)
	}
	if overBudget(result) {
		return fmt.Errorf("too many values: checking them takes more than %d steps", maxSteps)
	}
	return result
}

func overBudget(err error) bool { return errors.Is(err, errSteps) || errors.Is(err, errSlow) }

// check borrows a validator for one run.
func (s *Schema) check(ctx context.Context, doc any, steps int, until time.Time) (err error) {
	var v *validator
	select {
	case v = <-s.idle:
	default:
		if v, err = newValidator(s.doc, s.base, s.programs); err != nil {
			return fmt.Errorf("%w: %w", ErrUnchecked, err)
		}
	}

	v.meter = meter{ctx: ctx, until: until}
	err = v.validate(doc, steps)
	v.meter = meter{}

	select {
	case s.idle <- v:
	default:
	}
	return err
}

// validate first decides whether doc is valid, and only then looks for the location of a violation.
func (v *validator) validate(doc any, steps int) error {
	depth := depthOf(doc)
	if depth*v.chain > maxRecursion {
		return fmt.Errorf("nested too deep: this schema allows at most %d levels", maxRecursion/v.chain)
	}

	// A value that does not match the negated schema is valid.
	if mismatch, stopped := v.run(v.negated, doc, steps); stopped != nil || mismatch != nil {
		return stopped
	}

	// Every error holds the path to its value, so errors in deep values need more memory.
	result, stopped := v.run(v.schema, doc, min(steps, explainSteps/(1+depth/16)))
	var all *jsonschema.ValidationError
	switch {
	case errors.As(result, &all):
		return errors.New(problemsOf(all))
	case errors.Is(stopped, errSteps) && steps == maxSteps:
		return errors.New("the event is too complex to locate the violation")
	}
	return cmp.Or(stopped, result)
}

var english = message.NewPrinter(language.English)

// problemsOf formats the first few leaves of the error tree on one line.
func problemsOf(e *jsonschema.ValidationError) string {
	var all []string
	more := 0
	var walk func(*jsonschema.ValidationError)
	walk = func(e *jsonschema.ValidationError) {
		if len(e.Causes) > 0 {
			for _, c := range e.Causes {
				walk(c)
			}
			return
		}

		if len(all) == maxProblems {
			more++
			return
		}
		at := "/" + strings.Join(e.InstanceLocation, "/")
		all = append(all, humanize.Truncate(fmt.Sprintf("at %s: %s", strings.TrimSuffix(at, "/"), e.ErrorKind.LocalizedString(english)), maxProblemBytes/maxProblems))
	}

	walk(e)
	text := strings.ReplaceAll(strings.Join(all, "; "), "at :", "at the top:")
	if more > 0 {
		text += fmt.Sprintf("; and %d more", more)
	}
	return text
}

// DecodeJSON decodes one JSON value for Schema.Check and DeriveID. Numbers keep their original text. It
// rejects numbers with more than 1000 digits or an exponent beyond ±1000.
func DecodeJSON(b []byte) (any, error) {
	d := json.NewDecoder(strings.NewReader(string(b)))
	d.UseNumber()

	var doc any
	if err := d.Decode(&doc); err != nil {
		return nil, errors.New("is not JSON")
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return nil, errors.New("contains more than one JSON value")
	}
	return doc, checkNumbers(doc)
}

// Same reports whether two texts are the same JSON value, whatever the order of their keys and the escapes in their strings.
func Same(a, b []byte) bool {
	first, firstErr := DecodeJSON(a)
	second, secondErr := DecodeJSON(b)
	return firstErr == nil && secondErr == nil && reflect.DeepEqual(first, second)
}

func checkNumbers(doc any) error {
	switch v := doc.(type) {
	case json.Number:
		mantissa, exponent, _ := strings.Cut(strings.ToLower(string(v)), "e")
		n, err := strconv.Atoi(strings.TrimPrefix(exponent, "+"))
		hugeExponent := exponent != "" && (err != nil || n > maxExponent || n < -maxExponent)
		if len(mantissa) > maxDigits || hugeExponent {
			return fmt.Errorf("the number %s has more than %d digits or a power of ten beyond %d", humanize.Truncate(string(v), 40), maxDigits, maxExponent)
		}
	case []any:
		for _, x := range v {
			if err := checkNumbers(x); err != nil {
				return err
			}
		}
	case map[string]any:
		for _, x := range v {
			if err := checkNumbers(x); err != nil {
				return err
			}
		}
	}
	return nil
}

func depthOf(doc any) int {
	deepest := 0
	switch v := doc.(type) {
	case []any:
		for _, x := range v {
			deepest = max(deepest, depthOf(x))
		}
	case map[string]any:
		for _, x := range v {
			deepest = max(deepest, depthOf(x))
		}
	default:
		return 0
	}
	return deepest + 1
}
