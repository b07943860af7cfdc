package expr

import (
	"errors"
	"fmt"

	"cel.dev/cel-go/common/ast"
	"cel.dev/cel-go/common/overloads"
	"cel.dev/cel-go/common/types"

	"penstock/internal/pattern"
	"penstock/internal/spec"
)

// Limits of the regular expressions of one filter.
const (
	maxInstructions = 500     // of one pattern
	maxPatternsCost = 4 << 20 // of all patterns together, in bytes as package pattern estimates them
)

// maxChannelPatternsCost limits the patterns of all filters of a channel together, which one request compiles.
const maxChannelPatternsCost = 32 << 20

// pattern compiles the second operand of matches. It must be a literal, so that no event pays for compiling.
func (c *compiler) pattern(e ast.Expr) (function, error) {
	text, ok := e.AsLiteral().(types.String)
	if !ok {
		return nil, errors.New("the pattern of matches must be a literal")
	}

	program, err := pattern.Compile(string(text), maxInstructions, c.spendOnPattern)
	if errors.Is(err, pattern.ErrOverBudget) {
		return nil, fmt.Errorf("the patterns of the filter need more than %v of memory; use fewer or simpler ones", spec.Size(maxPatternsCost))
	}
	if err != nil {
		return nil, fmt.Errorf("invalid matches argument: %w", err)
	}

	return func(m *meter, args []any) (any, error) {
		subject, ok := args[0].(string)
		if !ok {
			return nil, mismatch(overloads.Matches, args[0])
		}
		if err := m.charge((len(subject) + 1) * program.Instructions / patternStepsPerUnit); err != nil {
			return nil, err
		}
		return program.MatchString(subject), nil
	}, nil
}

func (c *compiler) spendOnPattern(cost int) bool {
	c.patternsCost += cost
	return c.patternsCost <= maxPatternsCost
}
