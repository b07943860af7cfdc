package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"penstock/jepsen/sim/limit"
)

const (
	limitPackage = "penstock/jepsen/sim/limit"
	// limitImport names the package simlimit, because the product has many variables that are called limit.
	limitImport = `; import simlimit "` + limitPackage + `"`
)

var packageClause = regexp.MustCompile(`(?m)^package \w+`)

// patchLimits turns the constants of limit.Table into variables, and adds their probes. It edits files, which holds sources by
// their absolute paths, and adds those that it lacks from the repository at root. No line changes its number, so stack traces
// stay right. The error names every limit that no longer fits the source.
func patchLimits(root string, files map[string]string) error {
	var errs []error
	for _, l := range limit.Table {
		err := errors.Join(
			edit(filepath.Join(root, l.File), files, l, withVariable),
			edit(filepath.Join(root, cmp.Or(l.Probe.File, l.File)), files, l, withProbe),
		)
		if err != nil {
			errs = append(errs, fmt.Errorf("update %s in jepsen/sim/limit/table.go: %w", l.Name, err))
		}
	}
	return errors.Join(errs...)
}

// edit applies one change for a limit to the source of a file, and makes that file import package limit.
func edit(path string, files map[string]string, l limit.Limit, change func(source string, l limit.Limit) (string, error)) error {
	path, err := filepath.Abs(path)
	if err != nil {
		return err
	}

	source, isEdited := files[path]
	if !isEdited {
		original, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		source = string(original)
	}
	if !strings.Contains(source, limitImport) {
		source = packageClause.ReplaceAllString(source, "$0"+limitImport)
	}

	if files[path], err = change(source, l); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}

// withVariable renames the constant, and declares a variable with its old name at the end of the file.
func withVariable(source string, l limit.Limit) (string, error) {
	declaration := regexp.MustCompile(`(?m)^(const |\t)` + l.Name + `( += )`)
	if n := len(declaration.FindAllString(source, -1)); n != 1 {
		return source, fmt.Errorf("the constant is declared %d times instead of once", n)
	}

	source = declaration.ReplaceAllString(source, "${1}real_"+l.Name+"$2")
	return source + fmt.Sprintf("\nvar %[1]s = %[2]s(simlimit.Of(%[1]q, real_%[1]s))\n", l.Name, l.Type), nil
}

// withProbe inserts the probe on the line of the statement that it precedes.
func withProbe(source string, l limit.Limit) (string, error) {
	if n := strings.Count(source, l.Probe.Before); n != 1 {
		return source, fmt.Errorf("%q occurs %d times instead of once", l.Probe.Before, n)
	}

	probe := fmt.Sprintf("simlimit.Note(%q, %s); ", l.Name, cmp.Or(l.Probe.If, "true"))
	return strings.Replace(source, l.Probe.Before, probe+l.Probe.Before, 1), nil
}
