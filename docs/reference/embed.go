// Package reference embeds the OpenAPI document, so that a node serves the document of its own version.
package reference

import _ "embed" // for the directive below

// OpenAPI is openapi.yaml.
//
//go:embed openapi.yaml
var OpenAPI string
