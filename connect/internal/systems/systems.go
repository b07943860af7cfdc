// Package systems marks the tests that need real servers. It repeats the core's package of that name, because this
// module does not depend on the core.
package systems

import (
	"os"
	"testing"
)

// Only skips the test unless PENSTOCK_SYSTEMS=1 or PENSTOCK_FULL=1 is set.
func Only(t *testing.T) {
	t.Helper()
	if os.Getenv("PENSTOCK_SYSTEMS") != "1" && !Full() {
		t.Skip("systems test: run it with make test-connect, or set PENSTOCK_SYSTEMS=1")
	}
}

// Full reports whether tests run at their full size and duration.
func Full() bool { return os.Getenv("PENSTOCK_FULL") == "1" }
