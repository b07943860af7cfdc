// Command modulepath gives the repository's Go modules a new path. Run it in the root of a checkout:
//
//	go run ./tools/modulepath example.com/you/penstock
//
// It changes the files that git tracks: modules, imports, scripts and documents. It can be run again with another path.
package main

import (
	"bytes"
	"errors"
	"fmt"
	"go/format"
	"os"
	"os/exec"
	"path"
	"regexp"
	"strings"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "modulepath:", err)
		os.Exit(1)
	}
}

var (
	// publicPath has a host with a dot, because the go command downloads no other module.
	publicPath = regexp.MustCompile(`^[a-z0-9-]+(\.[a-z0-9-]+)+(/[\w~-]+(\.[\w~-]+)*)*$`)
	moduleLine = regexp.MustCompile(`(?m)^module (\S+)$`)
)

func run(args []string) error {
	if len(args) != 1 || !publicPath.MatchString(args[0]) {
		return fmt.Errorf("got %q, want one module path such as example.com/you/penstock", args)
	}

	goMod, err := os.ReadFile("go.mod")
	if err != nil {
		return fmt.Errorf("find the present path: %w", err)
	}
	old := moduleLine.FindSubmatch(goMod)
	if old == nil {
		return errors.New("go.mod has no module line")
	}

	listed, err := exec.Command("git", "ls-files", "-z").Output()
	if err != nil {
		return fmt.Errorf("list the files: %w", err)
	}
	files := strings.Split(strings.TrimSuffix(string(listed), "\x00"), "\x00")

	r := newRenamer(string(old[1]), args[0], files)
	for _, name := range files {
		if err := r.rewrite(name); err != nil {
			return fmt.Errorf("rewrite %s: %w", name, err)
		}
	}
	return nil
}

// renamer replaces a module path. The first path, "penstock", is also the name of a command, of directories and of much
// else. So outside go.mod the path counts only at the start of a word, and before a folder that has Go code.
type renamer struct {
	packages, root *regexp.Regexp
	replacement    []byte
}

func newRenamer(from, to string, files []string) renamer {
	folders := map[string]bool{}
	var names []string
	for _, name := range files {
		if top, _, nested := strings.Cut(name, "/"); nested && path.Ext(name) == ".go" && !folders[top] {
			folders[top] = true
			names = append(names, regexp.QuoteMeta(top))
		}
	}

	from = regexp.QuoteMeta(from)
	return renamer{
		// A path after @ is the name of an npm package, which stays.
		// The descriptors in generated protobuf code have a length before the path. They do not match, and stay valid.
		packages:    regexp.MustCompile(`(?m)(^|[^\w/.@-])` + from + `(/(?:` + strings.Join(names, "|") + `)\b)`),
		root:        regexp.MustCompile(`(?m)(^|\s)` + from + `( v| =>|$)`),
		replacement: []byte("${1}" + to + "${2}"),
	}
}

func (r renamer) rewrite(name string) error {
	if info, err := os.Lstat(name); err != nil || !info.Mode().IsRegular() {
		return err
	}
	before, err := os.ReadFile(name)

	// A file with a zero byte is binary, and stays as it is.
	if err != nil || bytes.IndexByte(before, 0) >= 0 {
		return err
	}

	after := r.packages.ReplaceAll(before, r.replacement)
	if path.Base(name) == "go.mod" {
		after = r.root.ReplaceAll(after, r.replacement)
	}
	if bytes.Equal(before, after) {
		return nil
	}

	if path.Ext(name) == ".go" {
		// The new path can change the order of the imports.
		if after, err = format.Source(after); err != nil {
			return err
		}
	}
	return os.WriteFile(name, after, 0o644)
}
