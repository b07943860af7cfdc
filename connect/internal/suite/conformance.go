package suite

import (
	"os/exec"
	"testing"

	"github.com/stretchr/testify/assert"
)

// Conform runs the command "penstock connector conformance" against a connector. role is source or sink.
func Conform(t testing.TB, connector, role string, config Map) {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), Binary(t, "penstock"), "connector", "conformance",
		Binary(t, "penstock-connect"), connector, "--"+role, string(JSON(t, config))).CombinedOutput()
	assert.NoError(t, err, "%v\n%s", config, out)
}
