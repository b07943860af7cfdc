package spec

import (
	"path/filepath"
	"regexp"
	"strings"
)

// nodeFile matches the names that a node uses in its data directory, including temporary and renamed copies.
// Some exist only at times, and a directory with such a name would keep the node from creating the file.
var nodeFile = regexp.MustCompile(`(?i)^((wal|recovered)-.*|restore-unfinished|` +
	`(wal|snapshots|dlq|plugins|lock|identity|peers|doubt|clock|install|reserve|bucket-cache|clean-stop|stable\.db|fsm\.db|audit\.jsonl|history\.gz)(\..*)?)$`)

// ReservedDirectory reports whether a file emitter must stay out of dir, a path relative to the data
// directory. The data directory itself is reserved, and so are the node's own files and directories in it.
func ReservedDirectory(dir string) bool {
	first, _, _ := strings.Cut(filepath.Clean(dir), string(filepath.Separator))
	return first == "." || nodeFile.MatchString(first)
}
