package spec

import (
	"fmt"
	"strings"
)

// The values of on_missing_key.
const (
	MissingKeyReject    = "reject"
	MissingKeyUnordered = "unordered"
)

// RequiresKey reports whether an event without an order key is invalid for the channel.
func (c *Channel) RequiresKey() bool {
	return c.Order == OrderKey && c.OnMissingKey == MissingKeyReject
}

func (c *Channel) validateKey(p *problems) {
	p.pointers("key_from", c.KeyFrom)
	if c.OnMissingKey != "" {
		checkKey(p, "on_missing_key", c, &c.OnMissingKey)
	}
}

// DeriveKey returns the values at the JSON Pointers, joined by slashes. Different values may give the same key,
// which only orders more events than necessary. An empty value is an error, as are those that TextAt rejects.
func DeriveKey(doc any, pointers []string) (string, error) {
	parts := make([]string, len(pointers))
	for i, pointer := range pointers {
		text, err := TextAt(doc, pointer)
		if err != nil {
			return "", err
		}
		if text == "" {
			return "", fmt.Errorf("%s is empty", pointer)
		}
		parts[i] = text
	}
	return strings.Join(parts, "/"), nil
}

// MayShareOrder reports whether the channel may have to keep two events in order, given the keys that they arrived with.
// An empty key is unknown if key_from has yet to derive it.
func (c *Channel) MayShareOrder(key, otherKey string) bool {
	switch {
	case c.Order != OrderKey:
		return c.Order == OrderTotal
	case key == "" || otherKey == "":
		return len(c.KeyFrom) > 0
	}
	return key == otherKey
}
