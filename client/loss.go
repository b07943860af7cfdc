package client

import (
	"cmp"
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
	"unicode/utf8"
)

// maxLossDepth stops the recursion on a cycle that json.Marshal missed because it omitted a field. No node accepts data
// that is nested this deeply.
const maxLossDepth = 100_000

// checkLossless returns an error if json.Marshal silently drops or alters part of v, which it must already have accepted.
// Types with their own MarshalJSON or MarshalText are trusted, and a struct may have unexported fields as long as it also
// has exported ones.
func checkLossless(v reflect.Value, depth int) error {
	if depth > maxLossDepth {
		return errors.New("the value has a cycle")
	}

	switch v.Kind() {
	case reflect.Interface, reflect.Pointer:
		return checkLossless(v.Elem(), depth+1)
	case reflect.String:
		if !utf8.ValidString(v.String()) && !shapeOf(v.Type()).encodesItself(v) {
			return errors.New("a string is not valid UTF-8: use []byte")
		}
	case reflect.Slice, reflect.Array, reflect.Map, reflect.Struct:
		if s := shapeOf(v.Type()); !s.encodesItself(v) {
			return cmp.Or(s.loss, s.checkElements(v, depth+1))
		}
	}
	return nil
}

// shape is what checkLossless needs to know of a type.
type shape struct {
	marshals, pointerMarshals bool
	loss                      error   // set if every value of the type loses something
	fields                    []field // those that a struct encodes
}

// field is a field of a struct, or of a struct that is embedded in it.
type field struct {
	name     string
	index    []int
	tagged   bool
	omitZero bool
}

// shapes caches a *shape for each reflect.Type that has been sent.
var shapes sync.Map

func shapeOf(t reflect.Type) *shape {
	if known, ok := shapes.Load(t); ok {
		return known.(*shape)
	}

	s := &shape{marshals: marshals(t), pointerMarshals: marshals(reflect.PointerTo(t))}
	if t.Kind() == reflect.Struct {
		s.fields, s.loss = encodedFields(t)
	}
	shapes.Store(t, s)
	return s
}

func marshals(t reflect.Type) bool {
	return t.Implements(reflect.TypeFor[json.Marshaler]()) || t.Implements(reflect.TypeFor[encoding.TextMarshaler]())
}

func (s *shape) encodesItself(v reflect.Value) bool {
	return s.marshals || (s.pointerMarshals && v.CanAddr())
}

// checkElements applies checkLossless to the fields or elements of v.
func (s *shape) checkElements(v reflect.Value, depth int) (err error) {
	switch v.Kind() {
	case reflect.Struct:
		for _, f := range s.fields {
			member, nilPointerErr := v.FieldByIndexErr(f.index)
			if nilPointerErr != nil || (f.omitZero && member.IsZero()) {
				continue
			}
			if err := checkLossless(member, depth); err != nil {
				return err
			}
		}
	case reflect.Map:
		if v.CanInterface() {
			if object, ok := v.Interface().(map[string]any); ok {
				return checkObject(object, depth)
			}
		}

		for entries := v.MapRange(); err == nil && entries.Next(); {
			if key := entries.Key(); key.Kind() == reflect.String && !utf8.ValidString(key.String()) {
				return errInvalidKey
			}
			err = checkLossless(entries.Value(), depth)
		}
	default:
		if v.Type().Elem().Kind() <= reflect.Complex128 { // booleans and numbers
			return nil
		}
		for i := 0; err == nil && i < v.Len(); i++ {
			err = checkLossless(v.Index(i), depth)
		}
	}
	return err
}

var errInvalidKey = errors.New("a key is not valid UTF-8")

// checkObject is an allocation-free fast path for the most common kind of map.
func checkObject(object map[string]any, depth int) error {
	for key, member := range object {
		if !utf8.ValidString(key) {
			return errInvalidKey
		}
		if err := checkLossless(reflect.ValueOf(member), depth); err != nil {
			return err
		}
	}
	return nil
}

// encodedFields returns the fields of a struct type that json.Marshal encodes, or an error if encoding loses data. Among
// fields with the same name, the least nested one wins, and a tag breaks ties.
func encodedFields(t reflect.Type) (encoded []field, loss error) {
	all, hasUnexported := listFields(t, nil, nil)

	isError := reflect.PointerTo(t).Implements(reflect.TypeFor[error]())
	switch {
	case isError && (hasUnexported || len(all) == 0):
		return nil, fmt.Errorf("JSON would lose the message of the error %s: send its text", t)
	case hasUnexported && len(all) == 0:
		return nil, fmt.Errorf("JSON would have {} for %s, which has no exported field", t)
	}

	rank := func(f field) int {
		if f.tagged {
			return 2 * len(f.index)
		}
		return 2*len(f.index) + 1
	}
	slices.SortStableFunc(all, func(a, b field) int { return rank(a) - rank(b) })

	for _, f := range all {
		winner := slices.IndexFunc(encoded, func(other field) bool { return other.name == f.name })
		if winner < 0 {
			encoded = append(encoded, f)
		} else if rank(encoded[winner]) == rank(f) {
			return nil, fmt.Errorf("JSON would drop the fields of %s that share the name %s", t, f.name)
		}
	}
	return encoded, nil
}

// listFields returns the fields of t, including those of embedded structs. outer lists the structs that embed t, and index
// is the path through them.
func listFields(t reflect.Type, index []int, outer []reflect.Type) (all []field, hasUnexported bool) {
	if slices.Contains(outer, t) {
		return nil, false
	}

	for f := range t.Fields() {
		tag := f.Tag.Get("json")
		name, options, _ := strings.Cut(tag, ",")
		path := slices.Concat(index, f.Index)

		inner := f.Type
		if inner.Kind() == reflect.Pointer {
			inner = inner.Elem()
		}

		embedsStruct := f.Anonymous && inner.Kind() == reflect.Struct
		switch {
		case tag == "-" || f.Name == "_":
		case embedsStruct && name == "":
			embedded, unexported := listFields(inner, path, append(outer, t))
			all = append(all, embedded...)
			hasUnexported = hasUnexported || unexported
		case f.IsExported() || embedsStruct:
			all = append(all, field{cmp.Or(name, f.Name), path, name != "", strings.Contains(options, "omitzero")})
		default:
			hasUnexported = true
		}
	}
	return all, hasUnexported
}
