// Package secret resolves references to secrets: ${env:NAME} and ${file:/path}.
//
// A node trusts the references in its own configuration (Resolve). It does not trust those in channel specs,
// because a webhook sends their values to a URL of the spec's choice. A Store confines them to the places that
// the node's configuration allows. An empty secret is an error. Errors name the reference and never contain its value.
package secret

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"regexp"
	"strings"

	"penstock/internal/smallfile"
	"penstock/internal/usertext"
)

// MaxBytes is the maximum size of a secret file, and of all secrets in one text together.
const MaxBytes = 64 << 10

var (
	reference = regexp.MustCompile(`\$\{(?:env|file):[^}]+\}`)

	errTooLarge = fmt.Errorf("larger than %d bytes", MaxBytes)

	// A secret is empty after a failed export or in the middle of a rotation. Using it would send requests without their
	// credential, and a receiver may take those for bad events.
	errEmpty = errors.New("it is empty")
)

// HasReference reports whether text contains a reference.
func HasReference(text string) bool { return reference.MatchString(text) }

// References returns the references in text, in order.
func References(text string) []string { return reference.FindAllString(text, -1) }

// Replace replaces each reference in text by the result of value. It does not search the results for further
// references.
func Replace(text string, value func(ref string) (string, error)) (string, error) {
	// Skip the regular expression if possible, because every webhook attempt calls this several times.
	if !strings.Contains(text, "${") {
		return text, nil
	}

	var failed error
	size := 0
	out := reference.ReplaceAllStringFunc(text, func(ref string) (v string) {
		if failed != nil {
			return ""
		}

		v, failed = value(ref)
		size += len(v)
		if size > MaxBytes {
			failed = errTooLarge
		}
		if failed != nil {
			failed = fmt.Errorf("secret %s: %w", ref, failed)
		}
		return v
	})
	if failed != nil {
		return "", failed
	}
	return out, nil
}

// Resolve replaces the references in text, wherever they point. Use it only for the node's own configuration.
func Resolve(text string) (string, error) {
	return Replace(text, func(ref string) (string, error) {
		name, isFile := Parse(ref)
		if !isFile {
			return readEnv(name)
		}
		return readFile(os.OpenFile, name, nil)
	})
}

// Parse returns the path or the variable's name in one of the results of References.
func Parse(ref string) (name string, isFile bool) {
	kind, name, _ := strings.Cut(strings.TrimSuffix(ref, "}"), ":")
	return name, kind == "${file"
}

func readEnv(name string) (string, error) {
	value, ok := os.LookupEnv(name)
	if !ok {
		return "", errors.New("not set")
	}

	// A variable is often filled from a file, as by Kubernetes.
	return nonEmpty(string(usertext.Decode([]byte(value))))
}

// readFile returns a regular file without its trailing white space, unless one of the reserved references
// points to the same file. It checks the open file, so the path cannot be swapped after the check.
func readFile(open func(string, int, fs.FileMode) (*os.File, error), name string, reserved []string) (string, error) {
	content, info, err := smallfile.ReadWith(open, name, MaxBytes)
	if err != nil {
		return "", cmp.Or(errors.Unwrap(err), err) // the reference already has the path
	}

	for _, ref := range reserved {
		if path, isFile := Parse(ref); isFile {
			if own, err := os.Stat(path); err == nil && os.SameFile(own, info) {
				return "", errReserved
			}
		}
	}

	return nonEmpty(strings.TrimRight(string(content), " \t\r\n"))
}

func nonEmpty(value string) (string, error) {
	if strings.TrimSpace(value) == "" {
		return "", errEmpty
	}
	return value, nil
}
