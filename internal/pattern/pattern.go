// Package pattern compiles the regular expressions that callers send, in filters and in schemas.
//
// Matching takes linear time, but compiling a short pattern can take seconds and hundreds of megabytes, so each step of
// Compile is charged to the caller's budget before it runs.
package pattern

import (
	"errors"
	"fmt"
	"regexp"
	"regexp/syntax"
	"strings"
)

// The costs are upper estimates in bytes of memory.
const (
	instructionCost = 192
	textByteCost    = 256
	classCost       = 32 << 10 // \pL has more than a thousand ranges
	// With (?i), the parser visits every character of a range. These two stand for that time.
	foldedRangeCost     = 8 << 10
	foldedWideRangeCost = 256 << 10 // if it ends above U+0FFF
	// onePassCost is the most that a pattern may spend on package regexp's fastest matcher.
	onePassCost = 16 << 10
)

// ErrOverBudget is the error of Compile if spend returned false.
var ErrOverBudget = errors.New("the pattern costs more than its budget")

// Program is a compiled regular expression. It is safe for concurrent use.
type Program struct {
	*regexp.Regexp
	// Instructions is the size of the program. A match takes at most that many steps for each byte of text.
	Instructions int
	text         string
}

// String returns the pattern as it was written.
func (p *Program) String() string { return p.text }

var (
	foldFlag  = regexp.MustCompile(`\(\?[a-zA-Z]*i`)
	wideRange = regexp.MustCompile(`-(?:\\x\{0*[1-9a-fA-F][[:xdigit:]]{3}|[^\x00-\x{fff}])`)
)

// Compile compiles a pattern in the syntax of package regexp, into at most maxInstructions. It calls spend with the cost
// of each step, in bytes, and stops if that returns false.
func Compile(text string, maxInstructions int, spend func(cost int) bool) (*Program, error) {
	cost := textByteCost*len(text) + classCost*(strings.Count(text, `\p`)+strings.Count(text, `\P`))
	if foldFlag.MatchString(text) {
		cost += foldedRangeCost*strings.Count(text, "-") + foldedWideRangeCost*len(wideRange.FindAllStringIndex(text, -1))
	}
	if !spend(cost) {
		return nil, ErrOverBudget
	}
	parsed, err := syntax.Parse(text, syntax.Perl)
	if err != nil {
		return nil, err
	}

	size, runes := sizeOf(parsed)
	if !spend(instructionCost*size + onePassCost) {
		return nil, ErrOverBudget
	}
	compiled, err := syntax.Compile(parsed.Simplify())
	if err != nil {
		return nil, err
	}

	p := &Program{text: text, Instructions: len(compiled.Inst)}
	if p.Instructions > maxInstructions {
		return nil, fmt.Errorf("pattern of %d instructions, more than %d", p.Instructions, maxInstructions)
	}

	// The fastest matcher copies the character ranges into each instruction: 7 MiB for ^\pL{900}$. It is used only for a
	// pattern that begins with ^, so an empty group in front turns it off and changes no result.
	if 8*runes*p.Instructions > onePassCost {
		text = "()" + text
	}
	p.Regexp, err = regexp.Compile(text)
	return p, err
}

// sizeOf returns an upper bound on the instructions of a parsed pattern, and the number of its characters and range ends.
func sizeOf(re *syntax.Regexp) (size, runes int) {
	size, runes = 2, len(re.Rune)
	switch re.Op {
	case syntax.OpLiteral:
		size = runes
	case syntax.OpCharClass, syntax.OpAnyChar, syntax.OpAnyCharNotNL:
		size = 1
	case syntax.OpAlternate:
		size = len(re.Sub)
	}

	for _, sub := range re.Sub {
		s, r := sizeOf(sub)
		if re.Op == syntax.OpRepeat {
			s = s*max(re.Min, re.Max, 1) + max(re.Max-re.Min, 0)
		}
		size += s
		runes += r
	}
	return size, runes
}
