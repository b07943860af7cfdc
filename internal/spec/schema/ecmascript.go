package schema

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf16"
)

// part is a pattern in RE2 that a text must match, or must not match.
type part struct {
	text      string
	mustMatch bool
}

// translate rewrites those features of ECMAScript's patterns that generators of schemas emit, and that RE2 can match in
// linear time: \u escapes, counts above RE2's limit, and lookaheads after a leading ^. Each lookahead becomes a part of its
// own. Anything else is left for the compiler to reject.
func translate(text string) []part {
	tokens := token.FindAllString(unicodeEscape.ReplaceAllStringFunc(text, hexEscape), -1)
	for i, t := range tokens {
		tokens[i] = cmp.Or(emptyClasses[t], t)
	}

	tokens = splitCounts(tokens)
	if len(tokens) == 0 || tokens[0] != "^" || slices.Contains(outermost(tokens), "|") {
		return []part{{strings.Join(tokens, ""), true}}
	}

	var parts []part
	rest := tokens[1:]
	for len(rest) > 0 && (rest[0] == "(?=" || rest[0] == "(?!") {
		end := groupEnd(rest)
		if end < 0 || (end+1 < len(rest) && strings.ContainsAny(rest[end+1][:1], "*+?{")) {
			break
		}

		parts = append(parts, part{"^(?:" + strings.Join(rest[1:end], "") + ")", rest[0] == "(?="})
		rest = rest[end+1:]
	}
	return append(parts, part{"^" + strings.Join(rest, ""), true})
}

// token matches an escape, a class, a count, the start of a lookahead, or any other character.
var token = regexp.MustCompile(`(?s)\\[pPx]\{[^}]*\}|\\x[[:xdigit:]]{2}|\\[pP]?.|\[(?:\[:\w+:\]|\\.|[^\]\\])*\]|\{\d+(?:,\d*)?\}\??|\(\?[=!]|.`)

// emptyClasses has the classes whose ] RE2 would take for a member.
var emptyClasses = map[string]string{`[^]`: `[\s\S]`, `[]`: `[^\s\S]`}

// unicodeEscape matches \uXXXX, a surrogate pair of them, or \u{X}. It also matches an escaped backslash, so that the text
// after one isn't mistaken for an escape.
var unicodeEscape = regexp.MustCompile(
	`\\\\|\\u[dD][89abAB][[:xdigit:]]{2}\\u[dD][c-fC-F][[:xdigit:]]{2}|\\u[[:xdigit:]]{4}|\\u\{[[:xdigit:]]{1,6}\}`)

// hexEscape rewrites a match of unicodeEscape in the syntax of RE2.
func hexEscape(match string) string {
	if match == `\\` {
		return match
	}

	var units []rune
	for digits := range strings.SplitSeq(match[len(`\u`):], `\u`) {
		unit, _ := strconv.ParseInt(strings.Trim(digits, "{}"), 16, 32) // The match has at most six digits.
		units = append(units, rune(unit))
	}
	if len(units) == 2 {
		return fmt.Sprintf(`\x{%X}`, utf16.DecodeRune(units[0], units[1]))
	}
	return fmt.Sprintf(`\x{%X}`, units[0])
}

// maxCount is the largest count that RE2 allows.
const maxCount = 1000

var count = regexp.MustCompile(`^\{(\d{1,4})(,?)(\d{0,4})\}\??$`)

// splitCounts rewrites a large count of one character as several counts, so x{1,1500} becomes x{1,1000}x{0,500}.
func splitCounts(tokens []string) []string {
	for i := 1; i < len(tokens); i++ {
		character, match := tokens[i-1], count.FindStringSubmatch(tokens[i])
		if match == nil || strings.ContainsAny(character[:1], "()|^$*+?{") {
			continue
		}

		least, _ := strconv.Atoi(match[1])
		most, err := strconv.Atoi(match[3])
		if err != nil {
			most = least
		}
		if most <= maxCount || most < least {
			continue
		}

		var counts []string
		for ; most > 0; least, most = max(least-maxCount, 0), most-maxCount {
			counts = append(counts, fmt.Sprintf("{%d,%d}", min(least, maxCount), min(most, maxCount)))
		}
		if isOpenEnded := match[2] == "," && match[3] == ""; isOpenEnded {
			counts = append(counts, "*")
		}
		tokens[i] = strings.Join(counts, character)
	}
	return tokens
}

// depthChange returns 1 for a token that opens a group, and -1 for one that closes it.
func depthChange(token string) int {
	switch token[0] {
	case '(':
		return 1
	case ')':
		return -1
	}
	return 0
}

// groupEnd returns the index of the token that closes the group with which tokens begin, or -1.
func groupEnd(tokens []string) int {
	depth := 0
	return slices.IndexFunc(tokens, func(token string) bool {
		depth += depthChange(token)
		return depth == 0
	})
}

// outermost returns the tokens that are not inside a group.
func outermost(tokens []string) (out []string) {
	depth := 0
	for _, token := range tokens {
		if depth += depthChange(token); depth == 0 {
			out = append(out, token)
		}
	}
	return out
}
