package config

import (
	"reflect"
	"strings"

	"penstock/internal/certs"
	"penstock/internal/yamlschema"
)

// JSONSchema returns the JSON Schema of the configuration file. It requires no key, because a variable or a flag can
// set each.
func JSONSchema() []byte {
	return yamlschema.Generate("Penstock node configuration", reflect.TypeFor[Config](), keyOfSetting)
}

func keyOfSetting(_ reflect.Type, field reflect.StructField, _ string) yamlschema.Key {
	key := yamlschema.Key{Description: field.Tag.Get("doc"), Enum: strings.Fields(field.Tag.Get("enum"))}
	if field.Tag.Get("reload") != "" {
		key.Description += "; SIGHUP reloads it"
	}

	switch field.Type {
	case reflect.TypeFor[certs.Mode]():
		key.Enum = []string{string(certs.Off), string(certs.Accept), string(certs.Require)}
	case reflect.TypeFor[Delay]():
		key.Value = &yamlschema.Schema{Type: "string", Pattern: "^(off|" + yamlschema.DurationPattern + ")$"}
	case reflect.TypeFor[[]string](): // a list may also be one text with commas
		key.Value = &yamlschema.Schema{Type: []string{"array", "string"}, Items: &yamlschema.Schema{Type: []string{"string", "number", "boolean"}}}
	}
	return key
}
