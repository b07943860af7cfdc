// Package columns turns a channel's JSON Schemas into typed columns, for sinks that write tables.
//
// Only the top-level "properties" become columns. The sinks also store the whole event, so nothing else is lost.
package columns

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"penstock/plugin"
)

// Type is the type of a column.
type Type string

// The types. JSON holds objects, arrays and properties that have several types.
const (
	Boolean Type = "boolean"
	Integer Type = "integer"
	Number  Type = "number"
	String  Type = "string"
	JSON    Type = "json"
)

// ReservedPrefix begins the names of the columns that a sink chooses, such as those that every event has.
const ReservedPrefix = "ce_"

// widest returns a type that can hold the values of both a and b. An empty a stands for no values.
func widest(a, b Type) Type {
	switch {
	case a == "" || a == b:
		return b
	case a == Integer && b == Number, a == Number && b == Integer:
		return Number
	}
	return JSON
}

// Set maps column names to their types. Every column is nullable.
type Set map[string]Type

// Names returns the names in sorted order.
func (s Set) Names() []string { return slices.Sorted(maps.Keys(s)) }

// Parse returns the columns of a JSON Schema. A property with an empty or reserved name gets none. Errors are permanent.
func Parse(jsonSchema []byte) (Set, error) {
	var schema any
	if err := json.Unmarshal(jsonSchema, &schema); err != nil {
		return nil, plugin.Permanent(fmt.Errorf("read the schema: %w", err))
	}

	set := Set{}
	properties, _ := keyword(schema, "properties").(map[string]any)
	for name, property := range properties {
		if name != "" && !strings.HasPrefix(name, ReservedPrefix) {
			set[name] = typeOf(keyword(property, "type"))
		}
	}
	return set, nil
}

// keyword returns the value of a keyword in a JSON Schema. It returns nil for the boolean schemas true and false.
func keyword(schema any, name string) any {
	object, _ := schema.(map[string]any)
	return object[name]
}

// typeOf returns the column type for the "type" keyword of a property, which is a name or a list of names.
func typeOf(declared any) Type {
	names, ok := declared.([]any)
	if !ok {
		names = []any{declared}
	}

	var t Type
	for _, name := range names {
		if name, _ := name.(string); name != "null" {
			t = widest(t, Type(name))
		}
	}

	if !slices.Contains([]Type{Boolean, Integer, Number, String}, t) {
		return JSON
	}
	return t
}

// Versions holds the columns of each prepared version. The zero value is ready, and safe for concurrent use.
type Versions struct {
	mu sync.Mutex

	// sets is keyed by dataschema. Layouts share the map, so it is copied on write.
	sets map[string]Set
}

// Put records the columns of a version.
func (v *Versions) Put(dataSchema string, set Set) {
	v.mu.Lock()
	defer v.mu.Unlock()

	sets := map[string]Set{}
	maps.Copy(sets, v.sets)
	sets[dataSchema] = set
	v.sets = sets
}

// Layout returns the columns of the versions that the deliveries use.
func (v *Versions) Layout(deliveries []*plugin.Delivery) *Layout {
	v.mu.Lock()
	l := &Layout{Types: Set{}, versions: v.sets}
	v.mu.Unlock()

	for _, d := range deliveries {
		for name, t := range l.version(d.Event) {
			l.Types[name] = widest(l.Types[name], t)
		}
	}

	l.Names = l.Types.Names()
	return l
}
