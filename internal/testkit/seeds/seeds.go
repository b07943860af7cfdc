// Package seeds gives seeds to the random tests that do not use the library rapid.
package seeds

import (
	"math/rand/v2"
	"os"
	"strconv"
)

// New returns a source of seeds. They differ in each run, unless RAPID_SEED is set, as it is in CI.
func New() *rand.Rand {
	first, err := strconv.ParseUint(os.Getenv("RAPID_SEED"), 10, 64)
	if err != nil {
		first = rand.Uint64()
	}
	return rand.New(rand.NewPCG(first, 0))
}
