package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
)

func filesOf(texts map[string]string) fstest.MapFS {
	files := fstest.MapFS{}
	for name, text := range texts {
		files[name] = &fstest.MapFile{Data: []byte(text)}
	}
	return files
}

func TestTheManualBuildsWithoutABrokenLink(t *testing.T) {
	systems.Only(t)
	const mdbook = "../../bin/servers/mdbook/bin/mdbook"
	require.FileExists(t, mdbook, "run make site-deps")
	out := t.TempDir()
	require.NoError(t, build("../..", mdbook, out))
	require.FileExists(t, filepath.Join(out, "index.html"))
	require.FileExists(t, filepath.Join(out, "deploy/prometheus/alerts.yml.html"))

	indexes, err := filepath.Glob(filepath.Join(out, "searchindex*.js"))
	require.NoError(t, err)
	require.Len(t, indexes, 1)
	search, err := os.ReadFile(indexes[0])
	require.NoError(t, err)
	require.Contains(t, string(search), "/operate/rotation.html#the-gossip-key")
	require.Contains(t, string(search), "/concepts/ordering.html#parked-events")
	require.NotContains(t, string(search), "/internals/design/")
	require.NotContains(t, string(search), "/openapi.yaml.html#")
}

func TestNavigationKeepsInternalsOutOfTheVisibleParts(t *testing.T) {
	files, err := collect(os.DirFS("../.."))
	require.NoError(t, err)

	visible, hidden, _ := strings.Cut(string(files["SUMMARY.md"]), "- [Other pages]()")
	require.Contains(t, visible, "docs/concepts/events.md")
	require.NotContains(t, visible, "docs/internals/")
	require.Contains(t, hidden, "docs/internals/design/README.md")
}

func TestThemeDefinesEveryVariableThatItUses(t *testing.T) {
	files, err := theme(os.DirFS("../.."))
	require.NoError(t, err)

	css := string(files["manual.css"])
	uses := regexp.MustCompile(`var\((--[\w-]+)\)`).FindAllStringSubmatch(css, -1)
	require.NotEmpty(t, uses)
	for _, use := range uses {
		require.Contains(t, css, use[1]+":", "the console's palette lacks this variable")
	}
}

func TestCollectGivesALinkedSourceFileAPage(t *testing.T) {
	files, err := collect(filesOf(map[string]string{
		home:             "# Home",
		index:            "# Index\n\n## Guides\n\n[send](../guides/send.md)",
		"guides/send.md": "# Send\n\n[code](../client/a.go), [site](https://example.com/a.go)",
		"client/a.go":    "package client",
	}))
	require.NoError(t, err)
	require.Contains(t, string(files["guides/send.md"]), "[code](../client/a.go.md), [site](https://example.com/a.go)")
	require.Contains(t, string(files["client/a.go.md"]), "package client")
	require.Contains(t, string(files["SUMMARY.md"]),
		"- [Guides]()\n  - [Send](guides/send.md)\n\n- [Other pages]()\n  - [client/a.go](client/a.go.md)\n")
}

func TestCollectDoesNotDescendIntoALinkedDirectory(t *testing.T) {
	files, err := collect(filesOf(map[string]string{home: "[deploy](deploy/)", index: "", "deploy/a.yml": "", "deploy/secrets/admin.token": ""}))
	require.NoError(t, err)
	require.Equal(t, "[deploy](deploy/files.md)", string(files[home]))
	require.Contains(t, files, "deploy/a.yml.md")
	require.NotContains(t, files, "deploy/secrets/admin.token")
}

func TestCollectRejectsALinkToAMissingFile(t *testing.T) {
	_, err := collect(filesOf(map[string]string{home: "[gone](gone.md)", index: ""}))
	require.ErrorContains(t, err, "README.md links to gone.md")
}

func TestCheckLinksRejectsBrokenLinksAndOtherHosts(t *testing.T) {
	check := func(page string) error {
		return checkLinks(filesOf(map[string]string{"guides/a.html": page, "b.html": `<h2 id="here">`}))
	}
	require.NoError(t, check(`<a href="../b.html#here"> <a href="https://example.com">`))
	require.ErrorContains(t, check(`<a class="x" href="b.html">`), "no such file")
	require.ErrorContains(t, check(`<a href="../b.html#gone">`), "no such heading")
	require.ErrorContains(t, check(`<script src="//example.com/a.js">`), "another host")
}
