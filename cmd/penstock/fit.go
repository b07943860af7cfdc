package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"penstock/internal/humanize"
)

const (
	tableWidth = 120
	columnGap  = 2

	// minCellWidth is the width below which no cell is cut.
	minCellWidth = 8
)

// fitted narrows a table with a heading to tableWidth, unless the output format is wide. It takes these steps until
// the table fits: it shows times as ages, drops the spare columns in their order, and cuts the longest texts. It
// never cuts the first column or a number, so that scripts can rely on them.
func fitted(format string, table func(io.Writer), spare ...string) func(io.Writer) {
	if format == "wide" {
		return table
	}
	return func(w io.Writer) {
		g := gridOf(table)
		g.fit(spare)
		for _, cells := range g {
			fmt.Fprintln(w, strings.Join(cells, "\t"))
		}
	}
}

// wideOnly leaves a column out of a table unless the output format is wide.
func wideOnly(format string, table func(io.Writer), heading string) func(io.Writer) {
	if format == "wide" {
		return table
	}
	return func(w io.Writer) {
		g := gridOf(table)
		column := slices.Index(g[0], heading)
		for _, cells := range g {
			// Notes below the table have a single cell.
			if column < len(cells) {
				cells = slices.Delete(cells, column, column+1)
			}
			fmt.Fprintln(w, strings.Join(cells, "\t"))
		}
	}
}

// grid holds the cells of a table by row. To be fitted, its first row must be the heading, and no row may be longer.
type grid [][]string

func gridOf(table func(io.Writer)) (g grid) {
	var text strings.Builder
	table(&text)

	for line := range strings.Lines(text.String()) {
		g = append(g, strings.Split(strings.TrimSuffix(line, "\n"), "\t"))
	}
	return g
}

func (g grid) fit(spare []string) {
	if g.tooWide() {
		g.rewrite(asAge)
	}

	for _, name := range spare {
		if column := slices.Index(g[0], name); column >= 0 && g.tooWide() {
			for i := range g {
				g[i] = slices.Delete(g[i], column, column+1)
			}
		}
	}

	for limit := tableWidth; limit >= minCellWidth && g.tooWide(); limit-- {
		g.rewrite(func(cell string) string { return truncateText(cell, limit) })
	}
}

func (g grid) widths(widthOf func(cell string) int) []int {
	widths := make([]int, len(g[0]))
	for _, cells := range g {
		for i, cell := range cells {
			widths[i] = max(widths[i], widthOf(cell))
		}
	}
	return widths
}

func (g grid) tooWide() bool {
	// The first column is never cut, so a very long cell there is no reason to cut the others.
	widths := g.widths(utf8.RuneCountInString)
	widths[0] = g.widths(alignedWidth)[0]

	total := -columnGap
	for _, width := range widths {
		total += width + columnGap
	}
	return total > tableWidth
}

// rewrite changes every cell outside the heading and the first column.
func (g grid) rewrite(change func(string) string) {
	for _, cells := range g[1:] {
		for i := 1; i < len(cells); i++ {
			cells[i] = change(cells[i])
		}
	}
}

// truncateText shortens s to limit characters, unless it is a number.
func truncateText(s string, limit int) string {
	if strings.Trim(s, "0123456789.,") == "" {
		return s
	}
	return humanize.Ellipsize(s, limit)
}

// asAge turns an RFC 3339 time into an age such as "2m ago", and leaves other texts alone.
func asAge(s string) string {
	t, err := time.Parse(time.RFC3339Nano, s)
	if err != nil {
		return s
	}
	return humanize.ShortDuration(time.Since(t)) + " ago"
}
