package main

import (
	"encoding/base64"
	"encoding/csv"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"penstock/event"
)

// printsCSV is the annotation of commands that also accept --output csv.
const printsCSV = "prints-csv"

func csvAnnotation() map[string]string { return map[string]string{printsCSV: "yes"} }

// sheet writes CSV.
type sheet struct{ w *csv.Writer }

// newSheet starts a sheet with its heading, so that even an empty list has one.
func newSheet(w io.Writer, heading ...string) sheet {
	s := sheet{csv.NewWriter(w)}
	_ = s.w.Write(heading) // The writer keeps its error for flush.
	return s
}

// row adds a row. Numbers stay numbers, and any other cell is text.
func (s sheet) row(cells ...any) error {
	return s.w.Write(mapSlice(cells, func(cell any) string {
		switch cell := cell.(type) {
		case string:
			return inertText(cell)
		case time.Time:
			if cell.IsZero() {
				return ""
			}
			return cell.UTC().Format(time.RFC3339Nano)
		}
		return fmt.Sprint(cell)
	}))
}

func (s sheet) flush() error {
	s.w.Flush()
	return s.w.Error()
}

// formulaStarts holds the characters with which a spreadsheet begins a formula, including their full-width forms.
const formulaStarts = "=+-@＝＋－＠"

// inertText puts an apostrophe before a text that a spreadsheet would run as a formula. A text that already begins with an
// apostrophe gets one too, so that a program can get every original back by removing one.
func inertText(text string) string {
	isInvisible := func(r rune) bool { return unicode.IsSpace(r) || !unicode.IsGraphic(r) }
	first, _ := utf8.DecodeRuneInString(strings.TrimLeftFunc(text, isInvisible))
	if strings.ContainsRune(formulaStarts, first) || strings.IndexAny(text, "'\t\r") == 0 {
		return "'" + text
	}
	return text
}

// number is a cell that can't be a formula, although it may begin with a minus sign.
type number string

// withData appends the cells of the columns data and data_base64. Only data that isn't text needs the second.
func withData(e *event.Event, cells ...any) []any {
	text := string(e.Data)
	if !utf8.ValidString(text) || strings.ContainsRune(text, 0) {
		return append(cells, "", base64.StdEncoding.EncodeToString(e.Data))
	}
	if e.DataKind != event.DataJSON {
		return append(cells, text, "")
	}

	text = strings.TrimSpace(text)
	if _, err := strconv.ParseFloat(text, 64); err == nil {
		return append(cells, number(text), "")
	}
	return append(cells, text, "")
}
