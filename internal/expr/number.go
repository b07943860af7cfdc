package expr

import (
	"math/big"
	"regexp"
	"strconv"
	"strings"

	"cel.dev/cel-go/common/operators"
)

// Every number is an immutable *big.Rat, so no result depends on how a number was written.

const (
	errNotANumber     problem = "the text is not a number"
	errDivisionByZero problem = "division by zero"
)

const digitsPerWord = 19

// decimal matches a decimal number. It excludes the fractions and other bases that big.Rat would accept.
var decimal = regexp.MustCompile(`^[+-]?(?:\d+\.?\d*|\.\d+)(?:[eE]([+-]?\d+))?$`)

// parseNumber reads a decimal number. It charges for the digits that the exponent adds.
func (m *meter) parseNumber(text string) (*big.Rat, error) {
	if err := m.chargeWords(len(text) / digitsPerWord); err != nil {
		return nil, err
	}

	if n, err := strconv.ParseInt(text, 10, 64); err == nil {
		return new(big.Rat).SetInt64(n), nil
	}

	if err := m.charge(fractionCost); err != nil {
		return nil, err
	}
	parts := decimal.FindStringSubmatch(text)
	if parts == nil {
		return nil, errNotANumber
	}

	exponent, _ := strconv.ParseInt(strings.TrimLeft(parts[1], "+-"), 10, 32) // 0 if absent, the maximum if too large
	if err := m.chargeWords(int(exponent) / digitsPerWord); err != nil {
		return nil, err
	}

	n, ok := new(big.Rat).SetString(text)
	if !ok {
		return nil, errNotANumber
	}
	return n, nil
}

// words returns the size of n in 64-bit words, rounded down.
func words(n *big.Rat) int {
	if n.IsInt() {
		return n.Num().BitLen() / 64
	}
	return (n.Num().BitLen() + n.Denom().BitLen()) / 64
}

func (m *meter) compareNumbers(a, b *big.Rat) (int, error) {
	if a.IsInt() && b.IsInt() {
		return a.Num().Cmp(b.Num()), nil
	}
	if err := m.chargeWords(words(a) + words(b)); err != nil {
		return 0, err
	}
	return a.Cmp(b), nil
}

// compute applies + - * / or %. Division is exact, and a remainder has the sign of a.
func (m *meter) compute(operator string, a, b *big.Rat) (*big.Rat, error) {
	if err := m.chargeWords(words(a) + words(b)); err != nil {
		return nil, err
	}

	n := new(big.Rat)
	switch {
	case operator == operators.Add:
		return n.Add(a, b), nil
	case operator == operators.Subtract:
		return n.Sub(a, b), nil
	case operator == operators.Multiply:
		return n.Mul(a, b), nil
	case b.Sign() == 0:
		return nil, errDivisionByZero
	case operator == operators.Divide:
		return n.Quo(a, b), nil
	}
	return n.Sub(a, n.Mul(b, truncate(n.Quo(a, b)))), nil
}

// truncate rounds towards zero.
func truncate(n *big.Rat) *big.Rat {
	return new(big.Rat).SetInt(new(big.Int).Quo(n.Num(), n.Denom()))
}

// formatNumber is exact if the number has a finite decimal form. Otherwise it has the precision of a float.
func formatNumber(n *big.Rat) string {
	if digits, exact := n.FloatPrec(); exact {
		return n.FloatString(digits)
	}
	f, _ := n.Float64()
	return strconv.FormatFloat(f, 'g', -1, 64)
}
