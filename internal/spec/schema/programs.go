package schema

import (
	"errors"
	"regexp/syntax"

	"penstock/internal/pattern"
)

const dialectHint = "patterns have the syntax of RE2, so they can't have a backreference, a lookbehind, or a lookahead other than " +
	"right after a leading ^"

// matcher is a compiled pattern of a schema. A text matches if it meets all conditions.
type matcher struct {
	text       string
	conditions []condition
	translated bool
}

type condition struct {
	program   *pattern.Program
	mustMatch bool
}

// String returns the pattern as it was written.
func (m *matcher) String() string { return m.text }

// compileMatcher compiles a pattern as RE2 if it is that, so that no stored pattern changes its meaning, and otherwise
// translates it. spend is as for pattern.Compile.
func compileMatcher(text string, spend func(cost int) bool) (*matcher, error) {
	p, err := pattern.Compile(text, maxPattern, spend)
	if !isSyntaxError(err) {
		return &matcher{text: text, conditions: []condition{{p, true}}}, err
	}

	m := &matcher{text: text, translated: true}
	left := maxPattern
	for _, part := range translate(text) {
		p, err := pattern.Compile(part.text, left, spend)
		if err != nil {
			return nil, err
		}

		left -= p.Instructions
		m.conditions = append(m.conditions, condition{p, part.mustMatch})
	}
	return m, nil
}

func isSyntaxError(err error) bool {
	_, ok := errors.AsType[*syntax.Error](err)
	return ok
}

// programs holds the patterns of one schema. Its copies share them. Only the first compilation writes to it.
type programs struct {
	byText       map[string]*matcher
	budget       *Budget // nil after the first compilation
	hasBadSyntax bool
}

// get returns the compiled pattern. The first compilation of the schema pays for each distinct pattern once, and stores it.
func (all *programs) get(text string) (*matcher, error) {
	if m := all.byText[text]; m != nil {
		return m, nil
	}

	// Without a budget, this is a later copy of the schema, which should have found every pattern above. If one is missing
	// all the same, compile it free of charge, because the schema was already accepted and an error would fail an event's
	// check. Don't store it, since copies read the map concurrently without a lock.
	if all.budget == nil {
		return compileMatcher(text, func(int) bool { return true })
	}

	m, err := compileMatcher(text, all.budget.spend)
	if err != nil {
		all.hasBadSyntax = all.hasBadSyntax || isSyntaxError(err)
		return nil, err
	}

	all.byText[text] = m
	return m, nil
}

func (all *programs) hasTranslated() bool {
	for _, m := range all.byText {
		if m.translated {
			return true
		}
	}
	return false
}
