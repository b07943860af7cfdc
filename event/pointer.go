package event

import (
	"iter"
	"strings"
)

// ValidPointer reports whether s is a non-empty JSON Pointer (RFC 6901) without control characters.
func ValidPointer(s string) bool {
	for i := range len(s) {
		badEscape := s[i] == '~' && (i+1 == len(s) || (s[i+1] != '0' && s[i+1] != '1'))
		if badEscape || s[i] < 0x20 {
			return false
		}
	}
	return strings.HasPrefix(s, "/")
}

// PointerTokens yields the steps of a valid pointer, without their escapes.
func PointerTokens(pointer string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for token := range strings.SplitSeq(pointer[1:], "/") {
			if !yield(strings.ReplaceAll(strings.ReplaceAll(token, "~1", "/"), "~0", "~")) {
				return
			}
		}
	}
}
