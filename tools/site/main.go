// Command site builds the manual into a static site, with mdBook. "make site" runs it.
//
// The site mirrors the paths of the repository, so the Markdown needs no links of its own for it. The navigation comes from
// docs/README.md. Each file that a page links to gets a page too, so the site needs no address of a repository. The command
// fails if a built page has a broken link, or loads anything from another host.
package main

import (
	_ "embed"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
)

//go:embed book.toml
var settings []byte

func main() {
	mdbook := flag.String("mdbook", "bin/servers/mdbook/bin/mdbook", "the generator")
	out := flag.String("out", "bin/site", "directory of the site; its content is replaced")
	flag.Parse()

	if err := build(".", *mdbook, *out); err != nil {
		fmt.Fprintln(os.Stderr, "site:", err)
		os.Exit(1)
	}
	fmt.Println("open", filepath.Join(*out, "index.html"))
}

func build(repository, mdbook, out string) error {
	sources, err := collect(os.DirFS(repository))
	if err != nil {
		return err
	}

	themeFiles, err := theme(os.DirFS(repository))
	if err != nil {
		return err
	}

	book, err := os.MkdirTemp("", "penstock-site-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(book)
	err = errors.Join(
		writeFiles(book, map[string][]byte{"book.toml": settingsFor(sources)}),
		writeFiles(book, themeFiles),
		writeFiles(filepath.Join(book, "src"), sources))
	if err != nil {
		return fmt.Errorf("write the sources: %w", err)
	}

	out, err = filepath.Abs(out)
	if err != nil {
		return err
	}
	output, err := exec.Command(mdbook, "build", book, "--dest-dir", out).CombinedOutput()
	if err != nil {
		return fmt.Errorf("run %s: %w\n%s", mdbook, err, output)
	}

	// A warning means that text is missing on a page, such as a <WORD> that was taken for HTML.
	if warning.Match(output) {
		return fmt.Errorf("%s has warnings:\n%s", mdbook, output)
	}

	return checkLinks(os.DirFS(out))
}

// settingsFor returns the content of book.toml. It appends entries to the last table that keep the pages of source files
// out of the search.
func settingsFor(sources map[string][]byte) []byte {
	all := slices.Clone(settings)
	for name := range sources {
		if _, hasPage := sources[name+".md"]; hasPage {
			all = fmt.Appendf(all, "%q = { enable = false }\n", name+".md")
		}
	}
	return all
}

func writeFiles(dir string, files map[string][]byte) error {
	for name, content := range files {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			return err
		}
		if err := os.WriteFile(path, content, 0o644); err != nil {
			return err
		}
	}
	return nil
}
