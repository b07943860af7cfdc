package repo

import (
	"go/ast"
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var (
	// markdownLink is relative to its page.
	markdownLink = regexp.MustCompile(`\]\(([^)\s]+)\)`)
	// pagePath is relative to the root. Comments, messages, help texts and alert rules name pages in this way.
	pagePath = regexp.MustCompile(`\bdocs/[\w./-]*[\w/](?:#[\w-]+)?`)
)

func TestEveryLinkToADocumentLeadsSomewhere(t *testing.T) {
	files := textFiles(t)
	check := func(from, dir, link string) {
		target, anchor, _ := strings.Cut(link, "#")
		page := from
		if target != "" {
			page = path.Join(dir, target)
		}
		if !exists(page) {
			t.Errorf("%s links to %s, which does not exist", from, link)
		} else if anchor != "" && !slices.Contains(anchors(files[page]), anchor) {
			t.Errorf("%s links to %s, but that page has no such heading", from, link)
		}
	}
	for from, text := range files {
		if strings.HasSuffix(from, ".md") {
			for _, m := range markdownLink.FindAllStringSubmatch(text, -1) {
				if !strings.Contains(m[1], "://") {
					check(from, path.Dir(from), m[1])
				}
			}
		}
		if !strings.Contains(text, "docs/") {
			continue
		}
		for _, link := range pagePath.FindAllString(webAddress.ReplaceAllString(text, ""), -1) {
			check(from, ".", link)
		}
	}
}

var (
	webAddress  = regexp.MustCompile(`https?://\S+`)
	heading     = regexp.MustCompile(`(?m)^#+ (.+)$`)
	punctuation = regexp.MustCompile(`[^\w\- ]`)
)

// anchors returns the names that GitHub gives the headings of a page: lower case, "-" for a space, no punctuation.
func anchors(page string) (out []string) {
	for _, m := range heading.FindAllStringSubmatch(page, -1) {
		out = append(out, strings.ReplaceAll(punctuation.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-"))
	}
	return out
}

// Subfolders such as decisions and format have an index of their own.
func TestTheIndexListsEveryPage(t *testing.T) {
	files := textFiles(t)
	for page := range files {
		name, ok := strings.CutPrefix(page, "docs/")
		if !ok || !strings.HasSuffix(page, ".md") || name == "README.md" {
			continue
		}
		index := "docs/README.md"
		if depth := strings.Count(name, "/"); depth > 1 && path.Base(name) != "README.md" {
			index, name = path.Join(path.Dir(page), "README.md"), path.Base(name)
		} else if depth == 0 {
			t.Errorf("%s belongs in one of the folders of docs", page)
		}
		if !strings.Contains(files[index], "("+name+")") {
			t.Errorf("%s does not list %s", index, page)
		}
	}
}

// sourcePath is a file or folder of this repository, as a page names it in backquotes.
var sourcePath = regexp.MustCompile("`((?:bench|client|cluster|cmd|connect|deploy|dlq|emit|event|examples|fsm|internal|jepsen|node|plugin|test|tools|wal)/[a-z0-9_/-]+(?:\\.go|\\.md|\\.sh)?)`")

func TestFilesThatInternalPagesNameExist(t *testing.T) {
	for page, text := range textFiles(t) {
		if page != "CONTRIBUTING.md" && !strings.HasSuffix(page, "DESIGN.md") && !strings.HasPrefix(page, "docs/internals/") {
			continue
		}
		for _, m := range sourcePath.FindAllStringSubmatch(text, -1) {
			if !exists(m[1]) {
				t.Errorf("%s names %s, which does not exist", page, m[1])
			}
		}
	}
}

// defined returns the first group of each match of a pattern in a document.
func defined(t *testing.T, document, pattern string) map[string]bool {
	t.Helper()
	out := map[string]bool{}
	for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(readFile(t, document), -1) {
		out[m[1]] = true
	}
	require.NotEmpty(t, out, "%s: nothing like %s", document, pattern)
	return out
}

var (
	section    = regexp.MustCompile(`\bDESIGN (\d+(?:\.\d+)?(?:, \d+\.\d+)*|\w+)`)
	ruleNumber = regexp.MustCompile(`\b(?:I\d{1,2}|P\d)\b`)
)

func TestCitedSectionsAndRulesCanBeLookedUp(t *testing.T) {
	sections := defined(t, "docs/internals/design.md", `(?m)^#{2,3} (\d+(?:\.\d+)?)\.? `)
	rules := defined(t, "docs/internals/design.md", `(?m)^\| ([PI]\d+) \|`)
	look := func(where, text string) {
		for _, m := range section.FindAllStringSubmatch(text, -1) {
			for _, n := range strings.Split(m[1], ", ") {
				require.True(t, sections[n], "%s cites DESIGN %s: docs/internals/design.md has no such section", where, n)
			}
		}
		for _, n := range ruleNumber.FindAllString(text, -1) {
			require.True(t, rules[n], "%s cites %s: docs/internals/design.md has no such promise or invariant", where, n)
		}
	}
	for _, s := range sources(t) {
		for _, c := range s.file.Comments {
			look(s.set.Position(c.Pos()).String(), c.Text())
		}
	}
	designs, err := fs.Glob(root, "*/DESIGN.md")
	require.NoError(t, err)
	for _, d := range designs {
		look(d, readFile(t, d))
	}
}

// A reader cannot find the tests of a subject by a number. docs/internals/cases.md maps the numbers to the tests.
func TestCaseNumbersStayOutOfTestNamesAndComments(t *testing.T) {
	const number = `(?:(?:[BFHQRSUVWXYZ]|Sec)\d\d|Hole\d+|[KL]\d{1,2})`
	inComment := regexp.MustCompile(`\b` + number + `\b`)
	inName := regexp.MustCompile(`^(?:Test|Fuzz)` + number)
	for _, s := range sources(t) {
		for _, c := range s.file.Comments {
			if found := inComment.FindString(c.Text()); found != "" {
				t.Errorf("%s cites %s: say what the case is about", s.set.Position(c.Pos()), found)
			}
		}
		for _, d := range s.file.Decls {
			if f, ok := d.(*ast.FuncDecl); ok && inName.MatchString(f.Name.Name) {
				t.Errorf("%s: begin the name of %s with its subject", s.path, f.Name.Name)
			}
		}
	}
}

func TestTestsThatDocumentsNameExist(t *testing.T) {
	files := textFiles(t)
	declared := regexp.MustCompile(`\nfunc (Test\w+)\(`)
	tests := map[string]bool{}
	for path, text := range files {
		if strings.HasSuffix(path, "_test.go") {
			for _, m := range declared.FindAllStringSubmatch(text, -1) {
				tests[m[1]] = true
			}
		}
	}
	for path, text := range files {
		if !strings.HasSuffix(path, ".md") || path == "CONTRIBUTING.md" { // its names are examples
			continue
		}
		for _, m := range testName.FindAllStringSubmatch(text, -1) {
			if !tests[m[1]] {
				t.Errorf("%s names %s, which does not exist", path, m[1])
			}
		}
	}
}

var testName = regexp.MustCompile("`(Test[A-Z]\\w+)`")

func TestPagesForUsersNameNoTestsAndNoCommits(t *testing.T) {
	commit := regexp.MustCompile(`(?i)\b(?:commit|build|at) [0-9a-f]*(?:\d[a-f]|[a-f]\d)[0-9a-f]{5,}\b`)
	for path, text := range textFiles(t) {
		forUsers := path == "README.md" || path == "SECURITY.md" || under(path, "docs") && !under(path, "docs/internals")
		if !forUsers || !strings.HasSuffix(path, ".md") {
			continue
		}
		for _, found := range slices.Concat(testName.FindAllString(text, -1), commit.FindAllString(text, -1)) {
			t.Errorf("%s names %s, which means nothing to a user", path, found)
		}
	}
}
