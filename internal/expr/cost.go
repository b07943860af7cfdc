package expr

import "fmt"

// MaxCost limits one evaluation. An operation costs one unit, and more if its operands are large.
const MaxCost = 100_000

// These constants say how much work one unit pays for. Each amount takes about a microsecond at most.
const (
	bytesPerUnit        = 100 // copied, compared or hashed
	searchedPerUnit     = 10  // bytes
	encodedPerUnit      = 20  // bytes of JSON
	patternStepsPerUnit = 40  // bytes of text times instructions of a pattern
	wordPairsPerUnit    = 8   // arithmetic on large numbers takes quadratic time
)

// These are the extra costs of parsing a number that is not a plain int64, and of loading a time zone.
const (
	fractionCost = 2
	timeZoneCost = 200
)

// failedJSONCost is charged when a call of json fails. The call may have done a lot of writing or sorting by then, and a
// loop or || can continue after the failure.
const failedJSONCost = MaxCost / 2

var errTooCostly = fmt.Errorf("the evaluation costs more than %d units", MaxCost)

// meter counts the cost of one evaluation.
type meter struct{ spent uint64 }

// charge adds units to the cost, and must be called before the work is done. Once it has failed, every later call fails
// too.
func (m *meter) charge(units int) error {
	m.spent += uint64(units)
	if m.spent > MaxCost {
		return errTooCostly
	}
	return nil
}

// chargeWords charges for arithmetic on numbers of this many 64-bit words in all.
func (m *meter) chargeWords(words int) error {
	words = min(words, MaxCost)
	return m.charge(words * words / wordPairsPerUnit)
}
