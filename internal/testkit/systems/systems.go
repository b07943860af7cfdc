// Package systems divides the tests between "make test" and "make test-systems".
//
// The first target runs the package tests and one path through each feature. The second runs attacks, upgrades,
// tests against real servers, repeats and exhaustive forms.
package systems

import (
	"os"
	"testing"
)

// Reason is the message with which Only skips.
const Reason = "systems test: run it with make test-systems, or set PENSTOCK_SYSTEMS=1"

// Only skips the test unless PENSTOCK_SYSTEMS=1 or PENSTOCK_FULL=1 is set.
//
// Call it directly in the body of a top-level test, not in a subtest or a helper, because "make test-systems"
// finds its tests by this call.
func Only(t *testing.T) {
	t.Helper()
	if !On() {
		t.Skip(Reason)
	}
}

// On reports whether the systems tests run, and real servers are thus installed.
func On() bool { return os.Getenv("PENSTOCK_SYSTEMS") == "1" || os.Getenv("PENSTOCK_FULL") == "1" }
