package event

import (
	"net/url"
	"slices"
	"strings"
)

// ExtensionHeaders holds the stored headers of an inbound webhook. It is reserved for the server, so neither a producer nor
// a source can supply it.
const ExtensionHeaders = "penstockheaders"

// ExtensionQuery holds the stored parameters of an inbound URL, encoded as a query. It is reserved for the server too.
const ExtensionQuery = "penstockquery"

// StoredHeaders are the headers that are stored with an inbound webhook.
type StoredHeaders struct {
	// Scheme names the signature scheme that verified the webhook.
	Scheme string
	// Values has the headers by their lower-case names. A value may hold any bytes.
	Values map[string]string
}

// Encode returns the value of ExtensionHeaders, or "" if there are no headers. The caller must check that the result is
// within MaxAttributeBytes.
//
//	scheme "?" name "=" value { "&" name "=" value }, sorted by name and escaped like a URL's query
func (h StoredHeaders) Encode() string {
	if len(h.Values) == 0 {
		return ""
	}

	query := make(url.Values, len(h.Values))
	for name, value := range h.Values {
		query.Set(name, value)
	}
	return h.Scheme + "?" + query.Encode()
}

// withNewID returns Encode with a suffix on the headers that identify the webhook. It drops them if the result would be too long.
func (h StoredHeaders) withNewID(id, suffix string, idHeaders []string) string {
	var changed []string
	for name, value := range h.Values {
		if value == id || slices.Contains(idHeaders, name) {
			h.Values[name] += suffix
			changed = append(changed, name)
		}
	}

	if len(h.Encode()) > MaxAttributeBytes {
		for _, name := range changed {
			delete(h.Values, name)
		}
	}
	return h.Encode()
}

// StoredHeaders decodes ExtensionHeaders. It returns the zero value if the extension is absent or malformed.
func (e *Event) StoredHeaders() StoredHeaders {
	text, ok := e.Extension(ExtensionHeaders)
	if !ok {
		return StoredHeaders{}
	}

	scheme, encoded, _ := strings.Cut(text, "?")
	query, err := url.ParseQuery(encoded)
	if err != nil {
		return StoredHeaders{}
	}

	values := make(map[string]string, len(query))
	for name := range query {
		values[name] = query.Get(name)
	}
	return StoredHeaders{Scheme: scheme, Values: values}
}
