package config

import (
	"encoding"
	"fmt"
	"reflect"
	"strconv"
	"strings"
)

const exampleHead = `# Configuration for one node of a three-node cluster. Durations and sizes need a unit.
# You can also set any key with a variable (PENSTOCK_NODE_DATA_DIR, PENSTOCK_CLUSTER_SEEDS=a:7072,b:7072)
# or a flag (--set node.data_dir=...). Flags override variables, and variables override this file.
# SIGHUP reloads the settings marked (r). All other settings need a restart.
`

// commentColumn is the column where comments start, unless the line is longer.
const commentColumn = 36

// Example returns a commented configuration, generated from the struct tags. Load accepts it.
func Example() string {
	c := Default()
	var b strings.Builder
	b.WriteString(exampleHead)

	v := reflect.ValueOf(&c).Elem()
	for i := range v.NumField() {
		f := v.Type().Field(i)
		switch key := f.Tag.Get("yaml"); {
		case key == "":
		case f.Type.Kind() != reflect.Struct:
			b.WriteByte('\n')
			exampleLine(&b, "", f, v.Field(i))
		default:
			b.WriteByte('\n')
			exampleSection(&b, "", key, f.Tag.Get("doc"), v.Field(i))
		}
	}
	return b.String()
}

// exampleSection writes one section. If all its keys are commented out, so is its heading.
func exampleSection(b *strings.Builder, indent, key, doc string, v reflect.Value) {
	mark := "# "
	for i := range v.NumField() {
		if !strings.HasPrefix(v.Type().Field(i).Tag.Get("sample"), "# ") {
			mark = ""
		}
	}

	fmt.Fprintf(b, "%s\n", commented(indent+mark+key+":", doc))
	for i := range v.NumField() {
		if f := v.Type().Field(i); f.Type.Kind() == reflect.Struct {
			exampleSection(b, indent+"  ", f.Tag.Get("yaml"), f.Tag.Get("doc"), v.Field(i))
		} else {
			exampleLine(b, indent+"  ", f, v.Field(i))
		}
	}
}

func exampleLine(b *strings.Builder, indent string, f reflect.StructField, v reflect.Value) {
	value := exampleValue(v)
	mark := ""
	if sample := f.Tag.Get("sample"); sample != "" {
		text, off := strings.CutPrefix(sample, "# ")
		value = text
		if off {
			mark = "# "
		}
		if v.Kind() == reflect.Slice {
			value = "[" + quotedList(text) + "]"
		}
	}

	doc := f.Tag.Get("doc")
	if f.Tag.Get("reload") != "" {
		doc += " (r)"
	}
	fmt.Fprintf(b, "%s\n", commented(indent+mark+f.Tag.Get("yaml")+": "+value, doc))
}

func commented(line, doc string) string {
	if pad := commentColumn - len(line); pad > 0 {
		line += strings.Repeat(" ", pad)
	} else {
		line += "  "
	}
	return line + "# " + doc
}

// exampleValue formats a default value as YAML.
func exampleValue(v reflect.Value) string {
	if m, ok := v.Interface().(encoding.TextMarshaler); ok {
		if b, err := m.MarshalText(); err == nil {
			return string(b)
		}
	}
	if s := v.String(); v.Kind() == reflect.String && s == "" {
		return `""`
	}
	return fmt.Sprint(v.Interface())
}

func quotedList(text string) string {
	items := splitList(text)
	for i, s := range items {
		items[i] = strconv.Quote(s)
	}
	return strings.Join(items, ", ")
}
