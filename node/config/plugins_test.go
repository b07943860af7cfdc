package config

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAMistypedChecksumIsAnErrorAndNotPartOfThePath(t *testing.T) {
	good := "a=/bin/a@sha256:" + strings.Repeat("0f", 32)
	c := Default()
	c.Plugins.Executables = []string{good}
	require.NotContains(t, fmt.Sprint(c.Validate()), "plugins.executables")
	require.Equal(t, "/bin/a", c.Plugins.ByName()["a"].Path)
	require.Len(t, c.Plugins.ByName()["a"].SHA256, 32)
	for _, bad := range []string{"b=/bin/b@sha256:0f", "b=relative", "/bin/b", "a=/bin/again"} {
		c.Plugins.Executables = []string{good, bad}
		require.ErrorContains(t, c.Validate(), "plugins.executables", bad)
	}
}
