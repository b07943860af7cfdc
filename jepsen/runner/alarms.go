//go:build linux

package runner

import (
	"bufio"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"penstock/jepsen/check"
)

// alarming lists the prefixes of the Go runtime's crash and race reports. No fault excuses them.
var alarming = []string{"panic: ", "fatal error: ", "WARNING: DATA RACE", "runtime: out of memory", "unexpected fault address"}

// alarms returns the lines from all logs in dir that have such a prefix, or report that the states of two nodes differ.
func alarms(dir string) (found []string, err error) {
	files, err := filepath.Glob(filepath.Join(dir, "*.log"))
	if err != nil {
		return nil, err
	}

	for _, path := range files {
		f, err := os.Open(path)
		if err != nil {
			return found, err
		}

		lines := bufio.NewScanner(f)
		lines.Buffer(nil, 16<<20)
		for n := 1; lines.Scan(); n++ {
			isCrash := slices.ContainsFunc(alarming, func(s string) bool { return strings.HasPrefix(lines.Text(), s) })
			if isCrash || strings.Contains(lines.Text(), check.DifferenceLine) {
				found = append(found, fmt.Sprintf("%s:%d: %.300s", filepath.Base(path), n, lines.Text()))
			}
		}

		err = lines.Err()
		f.Close()
		if err != nil {
			return found, err
		}
	}
	return found, nil
}
