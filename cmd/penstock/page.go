package main

import (
	"bytes"
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode/utf8"

	"penstock/client/apitype"
)

// tint is the parameter of an ANSI escape sequence that sets the colour or weight of text.
type tint string

const (
	untinted tint = ""
	bold     tint = "1"
	red      tint = "31"
	green    tint = "32"
	yellow   tint = "33"
	cyan     tint = "36" // a command to type
)

// tints maps each state to its colour. The state is always spelled out too, so the colour is never the only signal.
var tints = map[string]tint{
	apitype.Critical:        red,
	apitype.Warning:         yellow,
	apitype.NodeReady:       green,
	apitype.NodeNotReady:    yellow,
	apitype.NodeSilent:      red,
	apitype.EmitterOK:       green,
	apitype.EmitterFailing:  yellow,
	apitype.EmitterSlowed:   yellow,
	apitype.EmitterPaused:   yellow,
	apitype.EmitterHeld:     yellow,
	apitype.EmitterUnknown:  yellow,
	apitype.EmitterParked:   red,
	apitype.EmitterDown:     red,
	apitype.EmitterBlocked:  red,
	apitype.EmitterBehind:   yellow,
	apitype.EmitterDropping: red,
	"dead":                  red,
	"poison":                yellow,
	"retrying":              yellow,
}

// page collects output that has sentences and colour. Because it bypasses the escaper on standard output, all text must be
// added through put, which sanitizes it.
type page struct {
	text   bytes.Buffer
	colour bool
	wrap   int // the column at which sentences wrap, or 0 in a pipe so that grep sees them whole
	format string
}

func (a *app) newPage() *page {
	p := &page{format: a.output}
	if isTerminal(a.stdout) {
		columns, _ := terminalSize(a.stdout)
		p.wrap = min(columns, tableWidth)

		term := a.getenv("TERM")
		p.colour = a.getenv("NO_COLOR") == "" && term != "" && term != "dumb"
	}
	return p
}

// printPage writes v as JSON, or the page that fill builds, depending on --output.
func (a *app) printPage(v any, fill func(*page)) error {
	if a.output == "json" {
		return a.print(v, nil)
	}

	p := a.newPage()
	fill(p)
	_, err := p.text.WriteTo(unescaped(a.stdout))
	return err
}

// put sanitizes untrusted text and adds it to the current line.
func (p *page) put(t tint, text string) {
	if p.colour && t != untinted {
		p.text.WriteString("\033[" + string(t) + "m")
		defer p.text.WriteString("\033[0m")
	}
	p.text.WriteString(sanitize(text))
}

func (p *page) endLine() { p.text.WriteByte('\n') }

// line adds text and ends the line. It never wraps, so that a command can be copied.
func (p *page) line(t tint, text string) {
	p.put(t, text)
	p.endLine()
}

// paragraph adds text, wrapped to the width of the terminal. It adds nothing if the text is empty.
func (p *page) paragraph(indent, text string) {
	line := ""
	for word := range strings.FieldsSeq(text) {
		if p.wrap > 0 && line != "" && utf8.RuneCountInString(indent+line+word) >= p.wrap {
			p.line(untinted, indent+line)
			line = ""
		}
		line = strings.TrimPrefix(line+" "+word, " ")
	}
	if line != "" {
		p.line(untinted, indent+line)
	}
}

// table adds a table as fitted does, and colours its column STATE.
func (p *page) table(fill func(io.Writer), spare ...string) {
	g := gridOf(fitted(p.format, fill, spare...))
	widths := g.widths(alignedWidth)
	stateColumn := slices.Index(g[0], "STATE")

	for _, cells := range g {
		for i, cell := range cells {
			t := untinted
			if i == stateColumn {
				t = tints[cell]
			}
			p.put(t, cell)
			if i < len(cells)-1 {
				p.put(untinted, padding(cell, widths[i]))
			}
		}
		p.endLine()
	}
}

// field adds a line with a label, unless the value is empty.
func (p *page) field(label, value string) {
	if value != "" {
		p.line(untinted, fmt.Sprintf("%-15s%s", label+":", value))
	}
}

// findings adds each finding, after an empty line.
func (p *page) findings(all []apitype.Finding) {
	for _, f := range all {
		p.endLine()
		p.title(f)
		p.paragraph("  ", f.Cause)
		p.paragraph("  ", f.Consequence)
		p.paragraph("  ", f.Remedy)
		if f.Command != "" {
			p.line(cyan, "    "+f.Command)
		}
		if f.Event != nil {
			if explain := "penstock explain " + f.Event.Position.String(); explain != f.Command {
				p.paragraph("  ", "To see one of the events:")
				p.line(cyan, "    "+explain)
			}
		}
	}
}

func (p *page) title(f apitype.Finding) {
	p.put(tints[f.Severity], f.Severity+": ")
	p.line(bold, f.Title)
}
