package spec

import (
	"errors"
	"fmt"
	"reflect"
	"strconv"
	"strings"
)

// checkKey checks a field against its values tag, or against its range tag if it is a quantity. section points to a struct,
// and field to one of its fields. A mistake in the declaration panics, so that the first test finds it.
func checkKey[Section, Field any](p *problems, path string, section *Section, field *Field) {
	tag := tagOf(section, field)
	values := strings.Fields(tag.Get("values"))
	if len(values) == 0 && tag.Get("range") == "" {
		panic(fmt.Sprintf("spec: %s has neither a values tag nor a range tag, so it needs a check of its own", path))
	}

	switch field := any(field).(type) {
	case *int:
		checkRange(p, path, *field, tag, strconv.Atoi)
	case *Duration:
		checkRange(p, path, *field, tag, ParseDuration)
	case *Size:
		checkRange(p, path, *field, tag, ParseSize)
	case *[]string:
		for _, value := range *field {
			p.oneOf(path, value, values...)
		}
	default:
		p.oneOf(path, reflect.ValueOf(field).Elem().String(), values...)
	}
}

func tagOf(section, field any) reflect.StructTag {
	s := reflect.ValueOf(section).Elem()
	for i := range s.NumField() {
		if f := s.Field(i); f.CanInterface() && f.Addr().Interface() == field {
			return s.Type().Field(i).Tag
		}
	}
	panic(fmt.Sprintf("spec: the %T is not a field of the %T", field, section))
}

func checkRange[T int | Duration | Size](p *problems, path string, value T, tag reflect.StructTag, parse func(string) (T, error)) {
	from, to, _ := strings.Cut(tag.Get("range"), " to ")
	least, fromErr := parse(from)
	most, toErr := parse(to)
	if err := errors.Join(fromErr, toErr); err != nil {
		panic(fmt.Sprintf("spec: the range of %s: %v", path, err))
	}

	if value < least || value > most {
		p.add(path, "%v is not between %v and %v", value, least, most)
	}
}
