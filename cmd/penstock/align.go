package main

import (
	"strings"
	"unicode/utf8"
)

// maxAlignedWidth is the width of the longest cell that widens its column. A longer one, such as an id of 4,000 bytes, is
// printed whole, and only shifts the rest of its own row.
const maxAlignedWidth = 80

// alignedWidth returns the width that a cell needs in its column.
func alignedWidth(cell string) int {
	if width := utf8.RuneCountInString(cell); width <= maxAlignedWidth {
		return width
	}
	return 0
}

// padding returns the spaces between a cell and the next one.
func padding(cell string, columnWidth int) string {
	return strings.Repeat(" ", max(0, columnWidth-utf8.RuneCountInString(cell))+columnGap)
}

// aligned returns the rows as text. A column consists of the cells of adjacent rows that have another cell after them, so a note
// or an empty line separates two tables.
func (g grid) aligned() string {
	for column, more := 0, true; more; column++ {
		more = false
		for first := 0; first < len(g); first++ {
			end, width := first, 0
			for ; end < len(g) && column < len(g[end])-1; end++ {
				width = max(width, alignedWidth(g[end][column]))
			}

			for _, cells := range g[first:end] {
				cells[column] += padding(cells[column], width)
				more = true
			}
			first = end
		}
	}

	var text strings.Builder
	for _, cells := range g {
		text.WriteString(strings.Join(cells, "") + "\n")
	}
	return text.String()
}
