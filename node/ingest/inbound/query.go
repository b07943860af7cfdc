package inbound

import (
	"fmt"
	"iter"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"penstock/event"
)

// parameters yields the names and values of the request's query. Unlike url.ParseQuery it skips nothing, and takes a semicolon
// or a broken escape literally.
func (r Request) parameters() iter.Seq2[string, string] {
	unescape := func(text string) string {
		if plain, err := url.QueryUnescape(text); err == nil {
			return plain
		}
		return text
	}

	return func(yield func(name, value string) bool) {
		for pair := range strings.SplitSeq(r.Query, "&") {
			name, value, _ := strings.Cut(pair, "=")
			if pair != "" && !yield(unescape(name), unescape(value)) {
				return
			}
		}
	}
}

// keptQuery returns the parameters that inbound.query names, as the value of event.ExtensionQuery.
func (m Message) keptQuery() string {
	kept := url.Values{}
	for name, value := range m.request.parameters() {
		if slices.Contains(m.channel.Inbound.Query, name) {
			kept.Add(name, value)
		}
	}
	return kept.Encode()
}

// storedQuery is keptQuery for a result that must fit an attribute.
func (m Message) storedQuery() (string, error) {
	query := m.keptQuery()
	if len(query) > event.MaxAttributeBytes {
		return "", fmt.Errorf("inbound.query: the parameters to store take %d bytes, more than the limit of %d", len(query), event.MaxAttributeBytes)
	}
	return query, nil
}

// OtherParameter stands for the names that are not safe to show.
const OtherParameter = "(other)"

var plainName = regexp.MustCompile(`^[\w.\[\]-]{1,64}$`)

// DroppedParameters returns up to limit different names of the query's parameters that are not stored.
func (m Message) DroppedParameters(limit int) []string {
	var names []string
	for name, value := range m.request.parameters() {
		if slices.Contains(m.channel.Inbound.Query, name) {
			continue
		}

		// In ?TOKEN, the name is the secret. Base64 may end with equals signs.
		if strings.Trim(value, "=") == "" || !plainName.MatchString(name) {
			name = OtherParameter
		}
		if len(names) < limit && !slices.Contains(names, name) {
			names = append(names, strings.Clone(name))
		}
	}
	return names
}
