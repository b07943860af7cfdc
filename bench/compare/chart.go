package main

import (
	"fmt"
	"html"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// The layout of a chart, in pixels. It has two columns of panels, one panel for each figure.
const (
	margin, panelWidth    = 20, 420
	titleHeight, barPitch = 38, 20
	labelWidth, barWidth  = 90, 240
)

// drawChart writes bench-NAME.svg into ../docs/images, relative to the folder of doc. Without a doc it does nothing.
func drawChart(doc, name string, r *results, setups []string, figures ...string) error {
	if doc == "" {
		return nil
	}
	return os.WriteFile(filepath.Join(filepath.Dir(doc), "..", "docs", "images", "bench-"+name+".svg"), []byte(chart(r, setups, figures)), 0o644)
}

func chart(r *results, setups, figures []string) string {
	var b strings.Builder
	top := margin
	for pair := range slices.Chunk(figures, 2) {
		most := 0
		for column, figure := range pair {
			shown := slices.DeleteFunc(slices.Clone(setups), func(setup string) bool { return math.IsNaN(r.of(setup, figure)) })
			fmt.Fprintf(&b, "<g transform=\"translate(%d %d)\">\n%s</g>\n", margin+column*panelWidth, top, panel(r, shown, figure))
			most = max(most, len(shown))
		}
		top += titleHeight + most*barPitch + margin
	}

	return fmt.Sprintf(`<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" viewBox="0 0 %[1]d %[2]d" font-family="sans-serif" font-size="12" fill="#1f2328">
<rect width="100%%" height="100%%" rx="6" fill="#fff"/>
%s</svg>
`, margin+2*panelWidth, top, b.String())
}

// panel draws one bar for each setup. The bars start at zero.
func panel(r *results, setups []string, figure string) string {
	title, unit, _ := strings.Cut(figure, ": ")
	better := "less"
	if strings.HasSuffix(figure, perSecond) {
		better = "more"
	}

	longest := 0.0

	for _, setup := range setups {
		longest = max(longest, r.of(setup, figure))
	}

	var b strings.Builder
	fmt.Fprintf(&b, `<text y="12" font-size="14" font-weight="bold">%s</text><text y="29" fill="#59636e">%s, %s is better</text>`+"\n",
		html.EscapeString(title), html.EscapeString(unit), better)
	for i, setup := range setups {
		colour := "#afb8c1"
		value := r.of(setup, figure)
		y := titleHeight + i*barPitch
		if setup == thisBuild {
			colour = "#0969da"
		}

		width := int(barWidth * value / longest)
		fmt.Fprintf(&b, `<text y="%d">%s</text><rect x="%d" y="%d" width="%d" height="15" fill="%s"/><text x="%d" y="%[1]d">%[8]s</text>`+"\n",
			y+12, setup, labelWidth, y, width, colour, labelWidth+width+6, number(value))
	}
	return b.String()
}
