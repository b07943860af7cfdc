package expr

import (
	"errors"
	"maps"
	"slices"

	"cel.dev/cel-go/common/ast"
	"cel.dev/cel-go/common/types"

	"penstock/event"
)

var errWithoutPaths = errors.New(`without takes literal paths, as in data.without("/card", "/items/*/price")`)

// anyKey is the step of a path that stands for every item of a list and every field of a map.
const anyKey = "*"

// removal is one path of a call of without: a JSON Pointer (RFC 6901), in which a step may be anyKey.
type removal struct {
	path  string
	steps []string
}

// without compiles the call. Its paths must be literals, so that no event decides what is left out.
func (c *compiler) without(operands []ast.Expr) node {
	var removals []removal
	for _, operand := range operands[1:] {
		path, ok := operand.AsLiteral().(types.String)
		if !ok || !event.ValidPointer(string(path)) {
			c.fail(operand, errWithoutPaths)
			return nil
		}

		steps := slices.Collect(event.PointerTokens(string(path)))
		removals = append(removals, removal{string(path), steps})
		c.removedPaths = append(c.removedPaths, string(path))
	}

	from := c.value(operands[0])
	return func(r *run) (any, error) {
		v, err := from(r)
		if err != nil {
			return nil, err
		}
		if kind := kindOf(v); kind != "map" && kind != "list" {
			return nil, mismatch(without, v)
		}

		if err := r.charge(len(removals)); err != nil {
			return nil, err
		}
		for _, removal := range removals {
			if v, err = r.remove(v, removal); err != nil {
				return nil, err
			}
		}
		return v, nil
	}
}

// remove returns v without what the path names. It copies what it changes, because all emitters share the event's data.
//
// A name that meets a list applies to each of its items. Otherwise, if a producer changed one customer into a list of
// customers, their addresses would slip past the transform.
func (r *run) remove(v any, what removal) (any, error) {
	step := what.steps[0]
	switch v := v.(type) {
	case []any:
		if step == anyKey {
			what.steps = what.steps[1:]
		}
		return r.removeFromItems(v, what)
	case map[string]any, table:
		fields, err := r.copyOf(v)
		if err != nil {
			return nil, err
		}

		names := []string{step}
		if step == anyKey {
			names = slices.Sorted(maps.Keys(fields))
		}
		what.steps = what.steps[1:]
		return fields, r.removeFromFields(fields, names, what)
	}
	return v, nil
}

func (r *run) removeFromItems(list []any, what removal) (any, error) {
	if len(what.steps) == 0 {
		r.noteRemoved(what.path)
		return []any{}, nil
	}

	if err := r.charge(len(list)); err != nil {
		return nil, err
	}

	items := make([]any, len(list))
	for i, item := range list {
		var err error
		if items[i], err = r.remove(item, what); err != nil {
			return nil, err
		}
	}
	return items, nil
}

func (r *run) removeFromFields(fields map[string]any, names []string, what removal) (err error) {
	for _, name := range names {
		switch field, ok := fields[name]; {
		case !ok:
		case len(what.steps) == 0:
			delete(fields, name)
			r.noteRemoved(what.path)
		default:
			if fields[name], err = r.remove(field, what); err != nil {
				return err
			}
		}
	}
	return nil
}

func (r *run) noteRemoved(path string) {
	if r.removed != nil {
		r.removed[path] = true
	}
}
