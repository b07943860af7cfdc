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

// The internals, and subfolders such as decisions and format, have an index of their own.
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
		} else if inner, ok := strings.CutPrefix(name, "internals/"); ok && inner != "README.md" {
			index, name = "docs/internals/README.md", inner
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

// isForContributors reports whether a page describes the code rather than the product.
func isForContributors(page string) bool {
	return page == "CONTRIBUTING.md" || page == "test/cases.md" ||
		strings.HasSuffix(page, "DESIGN.md") || under(page, "docs/internals")
}

func TestFilesThatInternalPagesNameExist(t *testing.T) {
	for page, text := range textFiles(t) {
		if !isForContributors(page) {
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

// numberedCitation matches a section of the design, or a decision record, that is cited by a number. The citation may
// continue on the next line of a comment.
var numberedCitation = regexp.MustCompile(
	`(?:DESIGN[\s/#]+\d|[Dd]esign(?:\.md)?,?[\s/#]+(?:section \d|\d\.\d)|[Dd]ecisions?[\s/#]+\[?0\d{3})[\d.]*`)

// bareSectionNumber matches a number that doesn't say which document it belongs to. Sections of a standard follow its
// name and a comma, and are allowed.
var bareSectionNumber = regexp.MustCompile(`\s\(\d\.\d{1,2}\)|\[(?:\d\.\d{1,2}|0\d{3})\]\(|(?:\w\s|\()section \d\.\d+`)

// Numbers shift when a section is added, whereas the link test notices an anchor that no longer exists.
func TestTheDesignIsCitedByName(t *testing.T) {
	reject := func(where, text string, citation *regexp.Regexp) {
		for _, found := range citation.FindAllString(text, -1) {
			t.Errorf("%s cites %q: name the section, as in docs/internals/design/retention.md#carrying", where, found)
		}
	}

	for name, text := range textFiles(t) {
		// Most files have none of these words, and looking for them is much faster than matching the pattern.
		lower := strings.ToLower(text)
		if strings.Contains(lower, "design") || strings.Contains(lower, "decision") {
			reject(name, text, numberedCitation)
		}
		if isForContributors(name) {
			reject(name, text, bareSectionNumber)
		}
	}
	for _, s := range sources(t) {
		for _, c := range s.file.Comments {
			reject(s.path, c.Text(), bareSectionNumber)
		}
	}
}

func TestSectionsOfTheDesignHaveUniqueNamesAndAreInItsOverview(t *testing.T) {
	const overview = "docs/internals/design/README.md"
	contents := readFile(t, overview)
	chapters, err := fs.Glob(root, "docs/internals/design/[a-z]*.md")
	require.NoError(t, err)
	require.NotEmpty(t, chapters)

	seen := map[string]bool{}
	for _, chapter := range chapters {
		for _, anchor := range anchors(readFile(t, chapter)) {
			require.NotRegexp(t, `^\d`, anchor, "headings must not be numbered")
			require.False(t, seen[anchor], "two headings have the anchor %s", anchor)
			seen[anchor] = true
		}

		for title := range defined(t, chapter, `(?m)^## (.+)$`) {
			if !strings.Contains(contents, "["+title+"]("+path.Base(chapter)+"#") {
				t.Errorf("%s does not list %q", overview, title)
			}
		}
	}
}

var ruleNumber = regexp.MustCompile(`\b(?:I\d{1,2}|P\d)\b`)

func TestCitedPromisesAndInvariantsCanBeLookedUp(t *testing.T) {
	rules := defined(t, "docs/internals/design/foundations.md", `(?m)^\| ([PI]\d+) \|`)
	look := func(where, text string) {
		for _, n := range ruleNumber.FindAllString(text, -1) {
			require.True(t, rules[n], "%s cites %s: docs/internals/design/foundations.md has no such promise or invariant", where, n)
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

// A reader cannot find the tests of a subject by a number.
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
		forUsers := path == "README.md" || path == "SECURITY.md" || (under(path, "docs") && !under(path, "docs/internals"))
		if !forUsers || !strings.HasSuffix(path, ".md") {
			continue
		}
		for _, found := range slices.Concat(testName.FindAllString(text, -1), commit.FindAllString(text, -1)) {
			t.Errorf("%s names %s, which means nothing to a user", path, found)
		}
	}
}
