// Package reference embeds the machine-readable references, so that a binary serves those of its own version.
package reference

import _ "embed" // for the directives below

// OpenAPI is openapi.yaml.
//
//go:embed openapi.yaml
var OpenAPI string

// ChannelSchema is the JSON Schema of a channel file. "make generate" writes it from the declarations in package spec.
//
//go:embed channels.schema.json
var ChannelSchema string
