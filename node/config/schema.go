package config

import (
	"encoding"
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// origin records where a value was set, and its original text.
type origin struct{ where, text string }

// Fault describes one invalid setting.
type Fault struct {
	Where   string // file:line:column, $VARIABLE, flag; empty for a default
	Key     string
	Value   string
	Allowed string
}

// Error returns a single line, without the parts of the value that may be a secret.
func (f *Fault) Error() string {
	value := strconv.Quote(quotable(f.Value))

	// The errors of durations and sizes repeat the value.
	allowed := strings.ReplaceAll(f.Allowed, strconv.Quote(f.Value), value)

	line := fmt.Sprintf("%s: %s: %s", f.Key, value, allowed)
	if f.Where != "" {
		line = f.Where + ": " + line
	}
	return strings.ReplaceAll(line, "\n", " ")
}

// hidden stands for a value, or for the end of one, that an error leaves out.
const hidden = "..."

// harmlessStart matches a word or a list of words, up to where a secret may begin: at the query of a URL, at the value in
// NAME=VALUE, or at a space, with which YAML appends a line that is indented too far.
var harmlessStart = regexp.MustCompile(`^(, |[^\s?#=])*[\s?#=]?`)

// quotable returns the part of a value that an error may quote.
func quotable(value string) string {
	// A password in a URL may contain any character, so only the @ after it gives it away.
	if strings.Contains(value, "@") {
		return hidden
	}
	if start := harmlessStart.FindString(value); start != value {
		return start + hidden
	}
	return value
}

// fault returns a Fault that points to the origin of key.
func (c *Config) fault(key, value, allowed string) error {
	o, set := c.origins[key]
	if set && o.text != "" {
		value = o.text
	}
	return &Fault{Where: o.where, Key: key, Value: value, Allowed: allowed}
}

// schema indexes the settings of one Config by key, such as "node.data_dir" or "drain".
type schema struct {
	config  *Config
	fields  map[string]reflect.Value
	order   []string
	reloads map[string]bool // keys that SIGHUP changes
}

// schemaOf reads the keys off the yaml tags, so that a field of Config is a key of the file, a variable and a flag.
func schemaOf(c *Config) *schema {
	s := &schema{config: c, fields: map[string]reflect.Value{}, reloads: map[string]bool{}}
	s.add("", reflect.ValueOf(c).Elem())
	return s
}

// add registers the YAML fields of the struct v under their dotted keys, including those of nested structs.
func (s *schema) add(prefix string, v reflect.Value) {
	for i := range v.NumField() {
		tag := v.Type().Field(i).Tag.Get("yaml")
		if tag == "" {
			continue
		}
		if v.Field(i).Kind() == reflect.Struct {
			s.add(prefix+tag+".", v.Field(i))
			continue
		}

		s.fields[prefix+tag] = v.Field(i)
		s.order = append(s.order, prefix+tag)
		if v.Type().Field(i).Tag.Get("reload") != "" {
			s.reloads[prefix+tag] = true
		}
	}
}

// section reports whether name has keys under it.
func (s *schema) section(name string) bool {
	return slices.ContainsFunc(s.order, func(key string) bool { return strings.HasPrefix(key, name+".") })
}

// keysOf lists the keys of a section in struct order. The section "" is the top level.
func (s *schema) keysOf(section string) string {
	if section != "" && s.section(section) {
		section += "."
	} else {
		section = ""
	}

	var keys []string
	for _, key := range s.order {
		rest, ok := strings.CutPrefix(key, section)
		if !ok {
			continue
		}
		first, _, _ := strings.Cut(rest, ".")
		if !slices.Contains(keys, first) {
			keys = append(keys, first)
		}
	}
	return strings.Join(keys, ", ")
}

// set gives one scalar (or, for a list, comma-separated) setting its value.
func (s *schema) set(key string, o origin, text string) error {
	if s.fields[key].Kind() == reflect.Slice {
		return s.setList(key, o, splitList(text))
	}

	o.text = text
	if err := assign(s.fields[key], text); err != nil {
		return &Fault{Where: o.where, Key: key, Value: text, Allowed: err.Error()}
	}
	s.config.origins[key] = o
	return nil
}

// setList gives a list setting its values.
func (s *schema) setList(key string, o origin, values []string) error {
	if s.fields[key].Kind() != reflect.Slice {
		return &Fault{Where: o.where, Key: key, Value: "[...]", Allowed: "want one value, not a list"}
	}

	o.text = strings.Join(values, ", ")
	s.fields[key].Set(reflect.ValueOf(values))
	s.config.origins[key] = o
	return nil
}

func splitList(text string) []string {
	var out []string
	for v := range strings.SplitSeq(text, ",") {
		if v = strings.TrimSpace(v); v != "" {
			out = append(out, v)
		}
	}
	return out
}

// assign parses text into v by its type. Durations and sizes parse themselves and reject a value without a unit.
func assign(v reflect.Value, text string) error {
	if u, ok := v.Addr().Interface().(encoding.TextUnmarshaler); ok {
		return u.UnmarshalText([]byte(text))
	}

	switch v.Kind() {
	case reflect.String:
		v.SetString(text)
	case reflect.Bool:
		b, err := strconv.ParseBool(text)
		if err != nil {
			return errors.New("want true or false")
		}
		v.SetBool(b)
	case reflect.Int:
		n, err := strconv.ParseInt(text, 10, 64)
		if err != nil {
			return errors.New("want a whole number")
		}
		v.SetInt(n)
	default:
		return fmt.Errorf("no setting has the type %s", v.Type())
	}
	return nil
}
