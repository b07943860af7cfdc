package specfile

import _ "embed"

// jsonSchema is written by "make generate", from the declarations in package spec.
//
//go:embed schema.json
var jsonSchema string

// Schema returns the JSON Schema of a channel file.
func Schema() []byte { return []byte(jsonSchema) }
