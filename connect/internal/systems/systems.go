// Package systems marks the tests that need real servers. It mirrors the core's package of that name, because this
// module does not depend on the core.
package systems

import (
	"os"
	"testing"
)

// RunsWith skips the test, and names the target of the Makefile that runs it. The test is not listed as left out.
func RunsWith(t testing.TB, target string) {
	t.Helper()
	t.Skip("this test runs with make " + target)
}

// Only skips the test unless PENSTOCK_SYSTEMS=1 or PENSTOCK_FULL=1 is set.
func Only(t *testing.T) {
	t.Helper()
	if os.Getenv("PENSTOCK_SYSTEMS") != "1" && !Full() {
		RunsWith(t, "test-connect, or with PENSTOCK_SYSTEMS=1")
	}
}

// OnlyInAll skips the test unless PENSTOCK_ALL=1 or PENSTOCK_FULL=1 is set. CI does not run it. Use it only for a second
// server of a kind that another test covers.
func OnlyInAll(t testing.TB) {
	t.Helper()
	if os.Getenv("PENSTOCK_ALL") != "1" && !Full() {
		RunsWith(t, "test-all, or with PENSTOCK_ALL=1")
	}
}

// Full reports whether tests run at their full size and duration.
func Full() bool { return os.Getenv("PENSTOCK_FULL") == "1" }
