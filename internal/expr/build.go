package expr

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/big"
	"slices"
	"strconv"

	"cel.dev/cel-go/common/types"

	"penstock/internal/spec"
)

// Shape is the kind of result that an expression must have.
type Shape uint8

// The shapes.
const (
	AnyValue      Shape = iota
	Text                // a string, a number or a bool
	TextList            // a list of these
	Object              // a map
	Time                // a timestamp, a string in RFC 3339, or null
	verdict             // the bool that a filter returns
	responseClass       // the name of a class, or null; such an expression reads a response instead of an event
)

// check returns an error if an expression of this static kind can never have the shape.
func (s Shape) check(kind types.Kind) error {
	want := ""
	switch {
	case s == verdict && !mayBe(kind, types.BoolKind):
		want = "true or false"
	case s == Text && !mayBe(kind, text) && kind != number && kind != types.BoolKind:
		want = "a string"
	case s == TextList && !mayBe(kind, types.ListKind):
		want = "a list of strings"
	case s == Object && !mayBe(kind, types.MapKind):
		want = "a map"
	case s == Time && !mayBe(kind, text) && kind != types.TimestampKind && kind != types.NullTypeKind:
		want = "a timestamp"
	case s == responseClass && !mayBe(kind, text) && kind != types.NullTypeKind:
		want = `a class, such as "success"`
	case s == AnyValue && kind == types.TypeKind:
		want = "a value that JSON has"
	default:
		return nil
	}
	return fmt.Errorf("the result is of type %s; want %s", kindNames[kind], want)
}

// Value is a compiled expression that builds a value from an event. It is safe for concurrent use.
//
// Unlike a filter, it fails for a missing field. Its errors begin with a line and a column, and never quote the event.
type Value struct{ program }

// CompileValue prepares an expression. An error names the line and column in it.
func CompileValue(expression string, shape Shape) (*Value, error) {
	p, err := compile(expression, shape)
	if err != nil {
		return nil, err
	}
	return &Value{p}, nil
}

// JSON evaluates an expression of the shape AnyValue, and encodes the result. It fails if that exceeds maxBytes.
func (v *Value) JSON(in *Input, maxBytes int) ([]byte, error) {
	return build(v, &run{in: in}, func(r *run, result any) ([]byte, error) {
		encoded, err := r.encode(result, maxBytes)
		if errors.Is(err, errTooLarge) {
			return nil, problem(fmt.Sprintf("the result has more than %v", spec.Size(maxBytes)))
		}
		return encoded, err
	})
}

// Text evaluates an expression of the shape Text. A number that is copied from the event keeps its original spelling.
func (v *Value) Text(in *Input) (string, error) { return build(v, &run{in: in}, (*run).text) }

// TextList evaluates an expression of the shape TextList.
func (v *Value) TextList(in *Input) ([]string, error) {
	return build(v, &run{in: in}, func(r *run, result any) ([]string, error) {
		items, ok := result.([]any)
		if !ok {
			return nil, problem("got " + kindOf(result) + ", want a list of strings")
		}
		if err := r.charge(len(items)); err != nil {
			return nil, err
		}

		texts := make([]string, len(items))
		for i, item := range items {
			var err error
			if texts[i], err = r.text(item); err != nil {
				return nil, err
			}
		}
		return texts, nil
	})
}

// UnusedPaths returns the paths passed to without() that remove nothing from any of the samples, and so may be misspelt.
func (v *Value) UnusedPaths(samples []*Input) []string {
	if len(samples) == 0 || len(v.removedPaths) == 0 {
		return nil
	}

	removed := map[string]bool{}
	for _, in := range samples {
		// Ignore failures here, because the JSON method reports them.
		_, _ = build(v, &run{in: in, removed: removed}, func(*run, any) (any, error) { return nil, nil })
	}
	return slices.DeleteFunc(slices.Clone(v.removedPaths), func(path string) bool { return removed[path] })
}

// build evaluates the expression, and converts its result.
func build[T any](v *Value, r *run, convert func(*run, any) (T, error)) (converted T, err error) {
	defer func() {
		// Without this, a single event could crash one owner of the emitter after another.
		if recover() != nil {
			err = errors.New(v.position + ": the evaluation met a bug in Penstock")
		}
	}()

	var none T
	result, err := v.root(r)
	if err == nil {
		converted, err = convert(r, result)
	}
	r.in.valuesCost += min(r.spent, MaxCost)

	switch p, isProblem := errors.AsType[problem](err); {
	case r.spent > MaxCost:
		return none, fmt.Errorf("%s: %w", v.position, errTooCostly)
	case isProblem:
		return none, fmt.Errorf("%s: %w", v.position, p)
	case err != nil:
		return none, err
	}
	return converted, nil
}

// text converts a string, a number or a bool to a string, and rejects any other value.
func (r *run) text(v any) (string, error) {
	switch v := v.(type) {
	case string:
		return v, nil
	case json.Number:
		return string(v), nil
	case bool:
		return strconv.FormatBool(v), nil
	case *big.Rat:
		if err := r.chargeWords(2 * words(v)); err != nil {
			return "", err
		}
		return formatNumber(v), nil
	case nil:
		return "", problem("got null, want a string")
	}
	return "", problem("got " + kindOf(v) + ", want a string")
}
