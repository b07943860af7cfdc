package sink

import (
	"math"
	"slices"
	"strings"
)

// mediaTypes are the types that a Content can name. The list is fixed, so that a destination can't show viewers text of
// its own. Nodes exchange the names and never the indexes.
var mediaTypes = []string{
	"", "other",
	"application/json", "application/problem+json", "application/xml", "application/xhtml+xml",
	"application/x-www-form-urlencoded", "application/octet-stream",
	"text/html", "text/plain", "text/xml",
}

// Content describes a response's body without quoting it, so that a login page stands out among successful attempts. The
// zero value stands for an empty body without a type.
type Content struct {
	// Bytes is the length of the body, or a lower bound if AtLeast is set.
	Bytes   uint32
	AtLeast bool

	mediaType uint8 // an index into mediaTypes
}

// NewContent describes a body by its Content-Type header and its length, which must not be negative.
func NewContent(contentType string, bytes int64) Content {
	name, _, _ := strings.Cut(contentType, ";")
	index := slices.Index(mediaTypes, strings.ToLower(strings.TrimSpace(name)))
	if index < 0 {
		index = slices.Index(mediaTypes, "other")
	}
	return Content{Bytes: uint32(min(bytes, math.MaxUint32)), AtLeast: bytes > math.MaxUint32, mediaType: uint8(index)}
}

// MediaType returns a well-known type such as "text/html", "other" for any other, or "" if the response had none.
func (c Content) MediaType() string { return mediaTypes[c.mediaType] }
