package command

import (
	"fmt"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/delivery"
	"penstock/internal/testkit/frozen"
)

// lastKindOfLevel1 is the last kind of command that 0.3.0 knows.
const lastKindOfLevel1 = KindRestoreRequest

const newKindRule = "an older node would skip such a command as malformed, and its state would diverge, so add a new kind instead; " +
	"see docs/internals/extending.md#a-log-command"

// An optional field leaves the bytes of the golden commands as they are, so only this test notices it. It lists the types
// of the fields but not their names, which may change.
func TestCommandsAndResultsOfLevel1KeepTheirFields(t *testing.T) {
	var shapes []string
	for name, c := range samples() {
		if c.Kind() <= lastKindOfLevel1 {
			shapes = append(shapes, fmt.Sprintln(name, shapeOf(reflect.TypeOf(c))))
		}
	}

	for name, result := range map[string]any{
		"result-request":  RequestResult{},
		"result-channel":  ChannelResult{},
		"result-outcomes": OutcomesResult{},
		"result-plain":    PlainResult{},
		"result-letters":  LettersResult{},
		"result-purge":    PurgeCounts{},
	} {
		shapes = append(shapes, fmt.Sprintln(name, shapeOf(reflect.TypeOf(result))))
	}
	slices.Sort(shapes)

	present := strings.Join(shapes, "")
	released := frozen.Read(t, "testdata/format/v1/fields.txt", []byte(present))
	require.Equal(t, string(released), present, newKindRule)
}

// shapeOf lists the basic types of which a type consists, in the order of its fields. It leaves out those that are written
// only from a later feature level, for which the frozen logs of package fsm verify that level 1 lacks them.
func shapeOf(typ reflect.Type) string {
	switch typ.Kind() {
	case reflect.Struct:
		var fields []string
		for field := range typ.Fields() {
			if field.Tag.Get("level") == "" {
				fields = append(fields, shapeOf(field.Type))
			}
		}
		return strings.Join(fields, " ")
	case reflect.Pointer:
		return "optional(" + shapeOf(typ.Elem()) + ")"
	case reflect.Slice:
		return "list(" + shapeOf(typ.Elem()) + ")"
	case reflect.Array:
		return fmt.Sprintf("%d(%s)", typ.Len(), shapeOf(typ.Elem()))
	}
	return typ.Kind().String()
}

// A new value of an old field is as unreadable for an older node as a new field.
func TestOutcomesOfLevel1TakeNoNewValues(t *testing.T) {
	var present strings.Builder
	for _, field := range []struct {
		name string
		set  func(o *Outcome, value uint8)
	}{
		{"kind", func(o *Outcome, value uint8) { o.Kind = delivery.Kind(value) }},
		{"class", func(o *Outcome, value uint8) { o.Class = delivery.Class(value) }},
		{"cause", func(o *Outcome, value uint8) { o.Cause = delivery.Cause(value) }},
	} {
		var decodable []int
		for value := range math.MaxUint8 + 1 {
			o := Outcome{First: 1, Last: 1, Kind: delivery.Failed}
			field.set(&o, uint8(value))

			if _, err := Decode(Encode(Outcomes{Outcomes: []Outcome{o}})); err == nil {
				decodable = append(decodable, value)
			}
		}
		fmt.Fprintln(&present, field.name, decodable)
	}

	released := frozen.Read(t, "testdata/format/v1/outcome-values.txt", []byte(present.String()))
	require.Equal(t, string(released), present.String(), newKindRule)
}
