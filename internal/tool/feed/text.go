package feed

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"path/filepath"
	"strings"

	"penstock/internal/usertext"
)

const gzipMagic = "\x1f\x8b"

// Text returns the text of a saved file, which may be compressed with gzip and may begin with a byte order mark. It waits
// for the first bytes of saved.
//
// Offsets and ids refer to this text, so they don't depend on how a file was saved.
func Text(saved io.Reader) (io.Reader, error) {
	buffered := bufio.NewReaderSize(saved, 256<<10)
	start, err := buffered.Peek(len(gzipMagic))
	if err == io.EOF {
		return bytes.NewReader(start), nil
	}
	if err != nil {
		return nil, err
	}
	if string(start) != gzipMagic {
		return usertext.NewReader(buffered), nil
	}
	return usertext.NewReader(&gzipReader{packed: buffered}), nil
}

// gzipReader unpacks the members of a gzip stream. The library can join them too, but it then holds back the end of each member
// until the next one begins, which in a live stream may take hours.
type gzipReader struct {
	packed   *bufio.Reader // buffered, so that member reads nothing beyond its end
	member   gzip.Reader
	inMember bool
}

// Read names the format in errors, which would otherwise only say "unexpected EOF".
func (r *gzipReader) Read(p []byte) (int, error) {
	n, err := r.unpack(p)
	if err != nil && err != io.EOF {
		err = fmt.Errorf("unpack gzip: %w", err)
	}
	return n, err
}

func (r *gzipReader) unpack(p []byte) (int, error) {
	if !r.inMember {
		if err := r.member.Reset(r.packed); err != nil {
			return 0, err
		}
		r.member.Multistream(false)
		r.inMember = true
	}

	n, err := r.member.Read(p)
	if err == io.EOF {
		r.inMember = false
		return n, nil
	}
	return n, err
}

// extension returns the extension of a file's name in lower case, not counting .gz.
func extension(name string) string {
	return filepath.Ext(strings.TrimSuffix(strings.ToLower(name), ".gz"))
}

const convertCSV = "convert it to JSON Lines first, for example with `mlr --icsv --ojsonl cat`"

// otherFormats maps the first bytes of files that people mistake for events to the name of their format.
var otherFormats = map[string]string{
	"PK\x03\x04":       "a ZIP archive or a spreadsheet",
	"\x28\xb5\x2f\xfd": "compressed with zstd",
	"\xfd7zXZ":         "compressed with xz",
	"BZh9":             "compressed with bzip2",
	"PAR1":             "a Parquet file",
}

// checkFormat fails for an input of which no line should be taken for an event.
func checkFormat(name string, start []byte) error {
	for magic, format := range otherFormats {
		if bytes.HasPrefix(start, []byte(magic)) {
			return fmt.Errorf("the input is %s; want JSON, which may be compressed with gzip", format)
		}
	}

	// The name has to decide, because the lines of a table with one column can be valid JSON.
	isTable := extension(name) == ".csv" || extension(name) == ".tsv"
	if isTable && len(start) > 0 && !opens(start[0]) {
		return fmt.Errorf("the file is CSV, not JSON; %s", convertCSV)
	}
	return nil
}

// looksLikeCSV reports whether a line that is not JSON could be the heading of a table.
func looksLikeCSV(line []byte) bool {
	line = bytes.TrimSpace(line)
	return len(line) > 0 && !opens(line[0]) && bytes.ContainsAny(line, ",;\t")
}
