package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"iter"

	"penstock/internal/humanize"
)

// listPrinter prints a long list page by page, in one of the output formats.
type listPrinter[T any] interface {
	page([]T) error
	// end is called only if the list has not failed.
	end(truncated bool) error
}

// printPages prints each page as it arrives, so its memory doesn't grow with the list. It stops after limit rows, unless that
// is 0, and reports whether there were more. For that, the pages must have been requested with oneMore(limit).
func printPages[T any](a *app, out listPrinter[T], pages iter.Seq2[[]T, error], limit int) (truncated bool, _ error) {
	bar := a.progressBeside(a.stdout)
	defer bar.end()

	listed := 0
	for rows, err := range pages {
		if err != nil {
			return false, err
		}

		truncated = limit > 0 && listed+len(rows) > limit
		if truncated {
			rows = rows[:limit-listed]
		}
		if err := out.page(rows); err != nil {
			return false, err
		}
		if truncated {
			break
		}

		listed += len(rows)
		bar.show(0, 0, "listed "+humanize.Count(listed, "row"))
	}

	bar.end()
	return truncated, out.end(truncated)
}

// oneMore returns the limit to request, because only a row beyond the user's limit shows that a list is truncated.
func oneMore(limit int) int {
	if limit == 0 {
		return 0
	}
	return limit + 1
}

// listAsJSON prints one object, laid out as app.print would. After a failure it stays open, so that no program takes a part of
// the list for all of it.
type listAsJSON[T any] struct {
	w               io.Writer
	name            string // of the array
	alwaysTruncated bool   // the member "truncated" is there even if it is false
	begun           bool
}

func (j *listAsJSON[T]) opening() string { return fmt.Sprintf("{\n  %q: [", j.name) }

func (j *listAsJSON[T]) page(items []T) error {
	const indent = "    "

	var text bytes.Buffer
	encoder := json.NewEncoder(&text)
	encoder.SetIndent(indent, "  ")
	encoder.SetEscapeHTML(false)

	for _, item := range items {
		before := ","
		if !j.begun {
			before = j.opening()
		}
		j.begun = true

		text.WriteString(before + "\n" + indent)
		if err := encoder.Encode(item); err != nil {
			return err
		}
		text.Truncate(text.Len() - len("\n"))
	}

	_, err := text.WriteTo(j.w)
	return err
}

func (j *listAsJSON[T]) end(truncated bool) error {
	text := "\n  ]"
	if !j.begun {
		text = j.opening() + "]"
	}
	if truncated || j.alwaysTruncated {
		text += fmt.Sprintf(",\n  \"truncated\": %t", truncated)
	}

	_, err := io.WriteString(j.w, text+"\n}\n")
	return err
}

// listAsTable aligns each page by itself. On a terminal, each has its own heading, because different columns may fit. A file or
// a pipe gets one heading, and always the same columns.
type listAsTable[T any] struct {
	app   *app
	fill  func(io.Writer, []T) // writes the heading and the rows
	spare []string             // the columns that a narrow terminal does without
	begun bool
}

func (t *listAsTable[T]) page(items []T) error {
	if len(items) == 0 {
		return nil
	}
	return t.print(items)
}

func (t *listAsTable[T]) print(items []T) error {
	p := t.app.newPage()
	onTerminal := isTerminal(t.app.stdout)
	if !onTerminal {
		p.format = "wide"
	}
	table := wideOnly(t.app.output, func(w io.Writer) { t.fill(w, items) }, "POSITION")
	p.table(table, t.spare...)

	text := p.text.Bytes()
	if t.begun && !onTerminal {
		_, text, _ = bytes.Cut(text, []byte("\n"))
	}
	t.begun = true

	_, err := unescaped(t.app.stdout).Write(text)
	return err
}

// end prints the heading of an empty list. An empty page doesn't, because the heading must line up with the first rows.
func (t *listAsTable[T]) end(bool) error {
	if t.begun {
		return nil
	}
	return t.print(nil)
}

// listAsCSV prints rows that have the data of their events.
type listAsCSV[T any] struct {
	fetch *eventFetcher
	out   sheet
	cells func(T) ([]any, error)
}

// newListAsCSV takes the function that returns an item's cells, and the fetcher with which that reads the events.
func newListAsCSV[T any](fetch *eventFetcher, columns []string, cells func(T) ([]any, error)) *listAsCSV[T] {
	return &listAsCSV[T]{fetch: fetch, out: newSheet(fetch.app.payloadOut(), columns...), cells: cells}
}

func (s *listAsCSV[T]) page(items []T) error {
	for _, item := range items {
		cells, err := s.cells(item)
		if err == nil {
			err = s.out.row(cells...)
		}
		if err != nil {
			return cmp.Or(s.out.flush(), err)
		}
	}
	return s.out.flush()
}

func (s *listAsCSV[T]) end(bool) error {
	s.fetch.warnOfMissing()
	return nil
}
