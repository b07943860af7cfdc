// Package apitype defines the JSON bodies of Penstock's HTTP API. The server encodes these types, package client decodes
// them, and docs/reference/openapi.yaml is generated from them.
//
// The exact encoding of a response is part of the API, including the names and order of its fields, which fields are
// omitted, and whether an empty list is null or []. Releases only add fields, so a client must ignore those that it does
// not know. The server rejects a request with an unknown field.
//
// A channel's spec is a json.RawMessage, because only the server can validate it (docs/reference/channels.md).
// A time in a string is in RFC 3339 and UTC, and is empty if it is unknown. The package needs only the standard library.
package apitype
