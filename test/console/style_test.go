package console

import (
	"fmt"
	"os"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
)

// A browser drops a declaration that it cannot parse, without a word. The page then works, but has the wrong layout.
func TestTheStyleSheetHasNoDeclarationThatTheBrowserDrops(t *testing.T) {
	systems.Only(t)
	text, err := os.ReadFile("../../node/console/static/console.css")
	require.NoError(t, err)
	sheet := regexp.MustCompile(`(?s)/\*.*?\*/`).ReplaceAllString(string(text), "")

	declaration := regexp.MustCompile(`([\w-]+)\s*:\s*([^;!]+)`)
	b, checked := startBrowser(t), 0
	for _, block := range regexp.MustCompile(`\{([^{}]*)\}`).FindAllStringSubmatch(sheet, -1) {
		for _, d := range declaration.FindAllStringSubmatch(block[1], -1) {
			if !eval[bool](b, fmt.Sprintf("CSS.supports(%q, %q)", d[1], d[2])) {
				t.Errorf("the browser drops %s", d[0])
			}
			checked++
		}
	}

	require.Greater(t, checked, 100)
}
