package filter

import "fmt"

// MaxCost limits one evaluation. An operation costs one unit, and more if its operands are large.
const MaxCost = 100_000

// What one unit pays for. Each takes about a microsecond at most.
const (
	bytesPerUnit        = 100 // copied, compared or hashed
	searchedPerUnit     = 10  // bytes
	encodedPerUnit      = 20  // bytes of JSON
	patternStepsPerUnit = 40  // bytes of text times instructions of a pattern
	wordPairsPerUnit    = 8   // arithmetic on large numbers takes quadratic time
)

// The extra cost of reading a number that is no plain int64, and of loading a time zone.
const (
	fractionCost = 2
	timeZoneCost = 200
)

// failedJSONCost is the price of a call of json that fails. It may have written or sorted much by then, and a loop or ||
// can go on after the failure.
const failedJSONCost = MaxCost / 2

var errTooCostly = fmt.Errorf("the evaluation costs more than %d units", MaxCost)

// meter counts the cost of one evaluation.
type meter struct{ spent uint64 }

// charge must precede the work. After its first error, every further charge fails too.
func (m *meter) charge(units int) error {
	if m.spent += uint64(units); m.spent > MaxCost {
		return errTooCostly
	}
	return nil
}

// chargeWords charges for arithmetic on numbers of this many 64-bit words in all.
func (m *meter) chargeWords(words int) error {
	words = min(words, MaxCost)
	return m.charge(words * words / wordPairsPerUnit)
}
