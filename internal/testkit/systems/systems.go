// Package systems divides the tests between the targets of the Makefile.
//
// "make test" and "make test-e2e" run every test that does not call this package. "make test-systems" runs attacks,
// exhaustive forms, tests that need root, and tests against one real server or client of each kind. "make test-all" adds
// the other servers and clients, and the slowest tests.
package systems

import (
	"os"
	"testing"
)

// SkipPrefix begins the message of a test that skips only because it belongs to another target. Such a test is not
// listed as left out.
const SkipPrefix = "this test runs with make "

// RunsWith skips the test, and names the target of the Makefile that runs it.
func RunsWith(t testing.TB, target string) {
	t.Helper()
	t.Skip(SkipPrefix + target)
}

// Only skips the test unless [On].
//
// Call it directly in the body of a top-level test, not in a subtest or a helper, because "make test-systems"
// finds its tests by this call.
func Only(t *testing.T) {
	t.Helper()
	if !On() {
		RunsWith(t, "test-systems, or with PENSTOCK_SYSTEMS=1")
	}
}

// OnlyInAll skips a systems test, or one of its subtests, unless PENSTOCK_ALL=1 or PENSTOCK_FULL=1 is set. CI does not
// run it. Use it only for a second server or client of a kind that another test covers, or for one of the slowest tests.
// List the test in docs/internals/tests.md.
func OnlyInAll(t testing.TB) {
	t.Helper()
	if os.Getenv("PENSTOCK_ALL") != "1" && !Full() {
		RunsWith(t, "test-all, or with PENSTOCK_ALL=1")
	}
}

// Variables returns the names of the environment variables that select tests.
func Variables() []string { return []string{"PENSTOCK_SYSTEMS", "PENSTOCK_ALL", "PENSTOCK_FULL"} }

// On reports whether PENSTOCK_SYSTEMS=1 or PENSTOCK_FULL=1 is set. Real servers are then installed.
func On() bool { return os.Getenv("PENSTOCK_SYSTEMS") == "1" || Full() }

// Full reports whether PENSTOCK_FULL=1 is set, as "make soak" does. Tests then run in their long form.
func Full() bool { return os.Getenv("PENSTOCK_FULL") == "1" }

// race is set by race.go.
var race bool

// Race reports whether the race detector is on, which makes code up to twenty times slower.
func Race() bool { return race }
