package main

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"
)

const (
	home  = "README.md"
	index = "docs/README.md"
)

var (
	markdownLink = regexp.MustCompile(`\]\(([^)\s#]+)(#[^)\s]*)?\)`)
	firstHeading = regexp.MustCompile(`(?m)^# (.+)$`)
)

// collector follows the links of the manual through a repository.
type collector struct {
	repository fs.FS
	files      map[string][]byte // the generator's sources, by path
	titles     map[string]string // of the files that are pages
	listed     map[string]bool   // pages that the navigation has
	broken     []error
}

// collect returns the generator's sources: all that can be reached from the README, and the navigation in SUMMARY.md.
func collect(repository fs.FS) (map[string][]byte, error) {
	c := &collector{
		repository: repository,
		files:      map[string][]byte{},
		titles:     map[string]string{},
		listed:     map[string]bool{},
	}

	for _, page := range []string{home, index} {
		if _, err := c.add(page); err != nil {
			return nil, err
		}
	}

	c.files["SUMMARY.md"] = []byte(c.navigation())
	return c.files, errors.Join(c.broken...)
}

// add takes a file or a directory into the site, and returns the path that links to it must use.
func (c *collector) add(name string) (string, error) {
	info, err := fs.Stat(c.repository, name)
	if err != nil {
		return "", err
	}
	if info.IsDir() {
		return c.addDirectory(name)
	}

	content, err := fs.ReadFile(c.repository, name)
	if err != nil {
		return "", err
	}
	switch {
	case path.Ext(name) == ".md":
		c.addPage(name, string(content))
		return name, nil
	case path.Ext(name) == ".svg", !utf8.Valid(content):
		c.files[name] = content
		return name, nil
	}

	// A browser would download most source files instead of showing them.
	const fence = "``````"
	page := name + ".md"
	c.files[name] = content
	c.files[page] = fmt.Appendf(nil, "# %s\n\n<a href=%q download>Download</a>\n\n%s%s\n%s\n%s\n",
		name, path.Base(name), fence, strings.TrimPrefix(path.Ext(name), "."), strings.TrimRight(string(content), "\n"), fence)
	c.titles[page] = name
	return page, nil
}

// addDirectory adds a page for a directory, which is its README or else a list of its files. It does not descend, because a
// folder below may hold files that are not in the repository, such as secrets.
func (c *collector) addDirectory(name string) (string, error) {
	entries, err := fs.ReadDir(c.repository, name)
	if err != nil {
		return "", err
	}

	list := "# " + name + "\n\n"
	for _, entry := range entries {
		switch file := entry.Name(); {
		case file == "README.md":
			return c.add(path.Join(name, file))
		case entry.IsDir():
			list += fmt.Sprintf("- `%s/`\n", file)
		case !strings.HasPrefix(file, ".") && !strings.HasSuffix(file, "_test.go"):
			list += fmt.Sprintf("- [`%s`](%[1]s)\n", file)
		}
	}

	page := path.Join(name, "files.md")
	c.addPage(page, list)
	return page, nil
}

func (c *collector) addPage(name, text string) {
	if _, seen := c.titles[name]; seen {
		return
	}
	c.titles[name] = name
	if m := firstHeading.FindStringSubmatch(text); m != nil {
		c.titles[name] = m[1]
	}

	c.files[name] = []byte(markdownLink.ReplaceAllStringFunc(text, func(link string) string {
		m := markdownLink.FindStringSubmatch(link)
		if strings.Contains(m[1], ":") {
			return link
		}

		target := path.Join(path.Dir(name), m[1])
		page, err := c.add(target)
		if err != nil {
			c.broken = append(c.broken, fmt.Errorf("%s links to %s: %w", name, m[1], err))
			return link
		}
		return "](" + strings.TrimSuffix(m[1], "/") + strings.TrimPrefix(page, target) + m[2] + ")"
	}))
}

// navigation has a part for each heading of the index, with the pages that it links to. Because mdBook builds only the pages
// that it lists, a last part has all the others, such as the internals and source files. manual.css hides that part.
func (c *collector) navigation() string {
	var b strings.Builder
	fmt.Fprintf(&b, "[%s](%s)\n[All pages](%s)\n", c.titles[home], home, index)
	c.listed[home] = true
	c.listed[index] = true

	for _, section := range strings.Split(string(c.files[index]), "\n## ")[1:] {
		heading, text, _ := strings.Cut(section, "\n")
		fmt.Fprintf(&b, "\n- [%s]()\n", heading)
		for _, page := range linkedPages(index, text) {
			c.list(&b, page, 1)
		}
	}

	b.WriteString("\n- [Other pages]()\n")
	for _, page := range slices.Sorted(maps.Keys(c.titles)) {
		c.list(&b, page, 1)
	}
	return b.String()
}

// list adds a page to the navigation. The README of a folder brings the pages beside it.
func (c *collector) list(b *strings.Builder, page string, depth int) {
	title, exists := c.titles[page]
	if !exists || c.listed[page] {
		return
	}
	c.listed[page] = true
	fmt.Fprintf(b, "%s- [%s](%s)\n", strings.Repeat("  ", depth), title, page)

	if path.Base(page) != "README.md" {
		return
	}
	for _, linked := range linkedPages(page, string(c.files[page])) {
		if path.Dir(linked) == path.Dir(page) {
			c.list(b, linked, depth+1)
		}
	}
}

func linkedPages(from, text string) (pages []string) {
	for _, m := range markdownLink.FindAllStringSubmatch(text, -1) {
		pages = append(pages, path.Join(path.Dir(from), m[1]))
	}
	return pages
}
