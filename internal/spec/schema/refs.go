package schema

import (
	"errors"
	"fmt"
	"strings"

	"github.com/santhosh-tekuri/jsonschema/v6"
)

// reach describes the subschemas that apply to one value, starting from one subschema.
type reach struct {
	visits int // their number; 0 while they are being counted
	chain  int // the length of the longest path through them
}

// subschemas holds every subschema that the library can reach from the root.
type subschemas map[*jsonschema.Schema]reach

// boundedSubschemas finds the subschemas of root, which was compiled from doc, and checks their limits.
func boundedSubschemas(root *jsonschema.Schema, doc any) (subschemas, error) {
	all := subschemas{}
	seen := map[*jsonschema.Schema]bool{nil: true, root: true}
	for next := []*jsonschema.Schema{root}; len(next) > 0; next = next[1:] {
		if _, err := all.count(next[0]); err != nil {
			return nil, err
		}
		for _, s := range append(inPlace(next[0]), below(next[0])...) {
			if !seen[s] {
				seen[s] = true
				next = append(next, s)
			}
		}
	}
	return all, all.checkDynamicRefs(root, doc)
}

// count computes and records the reach of s. It fails on a cycle, or if too many subschemas apply to one value.
func (all subschemas) count(s *jsonschema.Schema) (reach, error) {
	switch r, seen := all[s]; {
	case seen && r.visits == 0:
		return r, errors.New("$ref forms a cycle that never descends into the data")
	case seen || s == nil:
		return r, nil
	}

	all[s] = reach{}
	sum := reach{visits: 1, chain: 1}
	for _, next := range inPlace(s) {
		r, err := all.count(next)
		if err != nil {
			return r, err
		}
		sum = reach{sum.visits + r.visits, max(sum.chain, r.chain+1)}
	}

	if sum.visits > maxSchemaVisits {
		return sum, fmt.Errorf("allOf, anyOf, oneOf, not, if and $ref lead to more than %d subschemas for one value", maxSchemaVisits)
	}
	all[s] = sum
	return sum, nil
}

// inPlace returns the subschemas of s that apply to the same value as s. Some may be nil.
func inPlace(s *jsonschema.Schema) []*jsonschema.Schema {
	all := []*jsonschema.Schema{s.Ref, s.RecursiveRef, s.Not, s.If, s.Then, s.Else}
	if s.DynamicRef != nil {
		all = append(all, s.DynamicRef.Ref)
	}
	all = append(append(append(all, s.AllOf...), s.AnyOf...), s.OneOf...)
	for _, d := range s.DependentSchemas {
		all = append(all, d)
	}
	for _, d := range s.Dependencies {
		if d, ok := d.(*jsonschema.Schema); ok {
			all = append(all, d)
		}
	}
	return all
}

// below returns the subschemas of s that apply to the value's members or items. Some may be nil.
func below(s *jsonschema.Schema) []*jsonschema.Schema {
	all := append([]*jsonschema.Schema{
		s.PropertyNames, s.UnevaluatedProperties, s.Contains, s.Items2020, s.UnevaluatedItems, s.ContentSchema,
	}, s.PrefixItems...)
	for _, p := range s.Properties {
		all = append(all, p)
	}
	for _, p := range s.PatternProperties {
		all = append(all, p)
	}
	for _, x := range []any{s.AdditionalProperties, s.Items, s.AdditionalItems} {
		switch x := x.(type) {
		case *jsonschema.Schema:
			all = append(all, x)
		case []*jsonschema.Schema:
			all = append(all, x...)
		}
	}
	return all
}

// checkDynamicRefs rejects references whose target depends on the path that led to them, because their cost
// cannot be derived from the schema. A reference whose anchor occurs once has only one target.
func (all subschemas) checkDynamicRefs(root *jsonschema.Schema, doc any) error {
	anchors := map[string]int{}
	countAnchors(doc, anchors)

	for s := range all {
		d := s.DynamicRef
		isDynamic := d != nil && d.Anchor != "" && d.Ref.DynamicAnchor == d.Anchor
		if isDynamic && (anchors[d.Anchor] > 1 || foreign(d.Ref, root)) {
			return errors.New("$dynamicRef has more than one possible target; use $ref")
		}
		if r := s.RecursiveRef; r != nil && r.RecursiveAnchor && (anchors[recursiveAnchor] > 1 || r != root) {
			return errors.New("$recursiveRef has more than one possible target; use $ref")
		}
	}
	return nil
}

// foreign reports whether s belongs to a built-in metaschema, instead of the document of root. Several of those share an anchor.
func foreign(s, root *jsonschema.Schema) bool { return !strings.HasPrefix(s.Location, root.Location) }

const recursiveAnchor = "$recursiveAnchor"

// countAnchors counts the dynamic anchors in a schema by name, and the recursive ones.
func countAnchors(doc any, into map[string]int) {
	switch v := doc.(type) {
	case []any:
		for _, x := range v {
			countAnchors(x, into)
		}
	case map[string]any:
		if name, ok := v["$dynamicAnchor"].(string); ok {
			into[name]++
		}
		if is, ok := v[recursiveAnchor].(bool); ok && is {
			into[recursiveAnchor]++
		}
		for _, x := range v {
			countAnchors(x, into)
		}
	}
}
