package repo

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// A test of a format passes again if its fixture is written anew. This one does not. The list has the form of
// sha256sum, and only ever gains lines.
func TestFixturesOfFormatsNeverChange(t *testing.T) {
	const list = "testdata/frozen.sha256"
	frozen := map[string]string{}
	for line := range strings.Lines(readFile(t, list)) {
		sum, path, _ := strings.Cut(strings.TrimSpace(line), "  ")
		require.NotContains(t, frozen, path, "%s lists a fixture twice", list)
		frozen[path] = sum
	}

	for path, content := range allFiles(t) {
		if !strings.Contains(path, "/testdata/format/") {
			continue
		}
		switch sum, listed := frozen[path]; {
		case !listed:
			t.Errorf("a fixture is new; run: sha256sum %s >> %s", path, list)
		case sum != fmt.Sprintf("%x", sha256.Sum256([]byte(content))):
			t.Errorf(`%s has changed, but every release must read that format; see docs/internals/extending.md#a-change-after-a-release`, path)
		}
		delete(frozen, path)
	}
	require.Empty(t, frozen, "these fixtures are gone, but every release must read them")
}
