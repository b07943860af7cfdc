package spec

import (
	"slices"
	"strings"
	"unicode"
)

// IsTypePrefix reports whether an entry of types is a prefix, such as order.*.
func IsTypePrefix(entry string) bool { return strings.HasSuffix(entry, ".*") }

// MatchesType reports whether a list of types and prefixes takes an event's type. An empty list takes all.
func MatchesType(list []string, eventType string) bool {
	return len(list) == 0 || slices.ContainsFunc(list, func(entry string) bool {
		if IsTypePrefix(entry) {
			return strings.HasPrefix(eventType, strings.TrimSuffix(entry, "*"))
		}
		return entry == eventType
	})
}

// SlipInType names what makes an entry of types look like a slip of typing or pasting, which no event would match. It returns ""
// for a plausible one. Events may have any type, so this is no rule of Validate.
func SlipInType(entry string) string {
	switch {
	case strings.ContainsAny(entry, ",，、"):
		return "a comma"
	case hasQuotationMark(entry):
		return "a quotation mark"
	case strings.ContainsFunc(entry, isInvisible):
		return "a no-break space or another invisible character"
	case hasStraySpace(entry):
		return "a stray space"
	case CheckTypePattern(entry) != nil:
		return "a * that is not at the end and after a dot"
	}
	return ""
}

// hasQuotationMark ignores an apostrophe within a word.
func hasQuotationMark(text string) bool {
	runes := []rune(text)
	isLetter := func(i int) bool { return i >= 0 && i < len(runes) && unicode.IsLetter(runes[i]) }

	for i, r := range runes {
		isApostrophe := (r == '\'' || r == '’') && isLetter(i-1) && isLetter(i+1)
		if !isApostrophe && (r == '`' || unicode.Is(unicode.Quotation_Mark, r)) {
			return true
		}
	}
	return false
}

func isInvisible(r rune) bool { return (r != ' ' && unicode.IsSpace(r)) || unicode.Is(unicode.Cf, r) }

// hasStraySpace allows the spaces between words, as in GitLab's "Push Hook". It finds one at either end, beside another or beside
// a dot, and between two names such as order.paid, whose comma is missing.
func hasStraySpace(text string) bool {
	if strings.Contains(text, ". ") || strings.Contains(text, " .") {
		return true
	}

	names := 0
	for word := range strings.SplitSeq(text, " ") {
		if word == "" {
			return true
		}
		if strings.ContainsAny(word, "._:/") {
			names++
		}
	}
	return names > 1
}
