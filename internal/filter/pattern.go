package filter

import (
	"errors"
	"fmt"
	"regexp"
	resyntax "regexp/syntax"

	"cel.dev/cel-go/common/ast"
	"cel.dev/cel-go/common/overloads"
	"cel.dev/cel-go/common/types"
)

// Limits of the regular expressions of one filter.
const (
	maxInstructions = 500     // of one pattern
	maxPatternBytes = 1 << 20 // of all compiled patterns together
	maxWideRanges   = 16      // of all patterns together that ignore case
)

// Parsing a range without regard to case visits each of its characters, which takes milliseconds for a wide one.
var (
	ignoresCase = regexp.MustCompile(`\(\?[msU]*i`)
	wideRange   = regexp.MustCompile(`-(?:\\x\{0*[1-9a-fA-F][[:xdigit:]]{3}|[^\x00-\x{fff}])`)
)

// pattern compiles the second operand of matches. It must be a literal, so that no event pays for compiling.
func (c *compiler) pattern(e ast.Expr) (function, error) {
	text, ok := e.AsLiteral().(types.String)
	if !ok {
		return nil, errors.New("the pattern of matches must be a literal")
	}
	instructions, err := c.chargePattern(string(text))
	if err != nil {
		return nil, err
	}
	// The empty group rules out a one-pass program, which copies the character class of every instruction.
	re, err := regexp.Compile("()" + string(text))
	if err != nil {
		return nil, fmt.Errorf("invalid matches argument: %w", err)
	}
	return func(m *meter, args []any) (any, error) {
		subject, ok := args[0].(string)
		if !ok {
			return nil, mismatch(overloads.Matches, args[0])
		}
		if err := m.charge((len(subject) + 1) * instructions / patternStepsPerUnit); err != nil {
			return nil, err
		}
		return re.MatchString(subject), nil
	}, nil
}

// chargePattern checks the limits, and returns the instructions of the pattern.
func (c *compiler) chargePattern(text string) (int, error) {
	if ignoresCase.MatchString(text) {
		if c.wideRanges += len(wideRange.FindAllString(text, -1)); c.wideRanges > maxWideRanges {
			return 0, fmt.Errorf("the patterns that ignore case have more than %d ranges that end above U+0FFF", maxWideRanges)
		}
	}
	tree, err := resyntax.Parse(text, resyntax.Perl)
	if err != nil {
		return 0, fmt.Errorf("invalid matches argument: %w", err)
	}
	const instructionBytes, runeBytes = 40, 4
	steps, runes := measure(tree)
	if c.patternBytes += steps*instructionBytes + runes*runeBytes; c.patternBytes > maxPatternBytes {
		return 0, fmt.Errorf("the patterns of the filter need more than %d bytes of memory", maxPatternBytes)
	}
	program, err := resyntax.Compile(tree.Simplify())
	if err != nil {
		return 0, fmt.Errorf("invalid matches argument: %w", err)
	}
	if n := len(program.Inst); n > maxInstructions {
		return 0, fmt.Errorf("the pattern has %d instructions, more than %d", n, maxInstructions)
	}
	return len(program.Inst), nil
}

// measure estimates the instructions of a pattern, and counts the characters that it stores.
func measure(re *resyntax.Regexp) (steps, runes int) {
	steps, runes = 1, len(re.Rune)
	if re.Op == resyntax.OpLiteral {
		steps = runes
	}
	for _, sub := range re.Sub {
		s, r := measure(sub)
		steps, runes = steps+s*max(re.Min, re.Max, 1), runes+r
	}
	return steps, runes
}
