// Package openapi tests the OpenAPI document with programs that we did not write: two generators of clients, and
// Schemathesis. Each gets the document from a real node.
package openapi
