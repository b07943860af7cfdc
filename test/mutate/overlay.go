package main

import (
	"bytes"
	"cmp"
	_ "embed"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

//go:embed switch.go.txt
var switchSource string

// edit replaces width bytes at an offset. Of the edits at one offset, the least order comes first.
type edit struct {
	offset, width int
	text          string
	order         [3]int
}

// edits closes inner ranges before outer ones, and then opens outer ranges before inner ones.
func (m *mutant) edits(number int) (all []edit) {
	for _, w := range m.wraps {
		open := strings.Replace(w.open, "#", fmt.Sprint(number), 1)
		all = append(all,
			edit{offset: w.to, text: w.close, order: [3]int{0, -w.from, -number}},
			edit{offset: w.from, text: open, order: [3]int{2, -w.to, number}})
	}

	if m.operator != 0 {
		all = append(all, edit{offset: m.operator, width: m.width, text: ",", order: [3]int{1}})
	}
	return all
}

func apply(text []byte, edits []edit) []byte {
	slices.SortFunc(edits, func(a, b edit) int {
		return cmp.Or(cmp.Compare(a.offset, b.offset), slices.Compare(a.order[:], b.order[:]))
	})

	var out bytes.Buffer
	done := 0
	for _, e := range edits {
		out.Write(text[done:e.offset])
		out.WriteString(e.text)
		done = e.offset + e.width
	}
	return append(out.Bytes(), text[done:]...)
}

// writeOverlay returns the file for "go test -overlay". The mutants belong to one package, and are numbered from 1.
func writeOverlay(scratch string, mutants []*mutant) (string, error) {
	edits := map[*file][]edit{}
	for i, m := range mutants {
		edits[m.file] = append(edits[m.file], m.edits(i+1)...)
	}

	first := mutants[0].file
	texts := map[string][]byte{
		filepath.Join(filepath.Dir(first.abs), "mutant_switch.go"): fmt.Appendf(nil, switchSource, first.pkg, len(mutants)),
	}
	for f, list := range edits {
		texts[f.abs] = apply(f.text, list)
	}

	replace := map[string]string{}
	for original, text := range texts {
		replace[original] = filepath.Join(scratch, filepath.Base(original))
		if err := os.WriteFile(replace[original], text, 0o600); err != nil {
			return "", err
		}
	}

	overlay, _ := json.Marshal(map[string]any{"Replace": replace}) // strings cannot fail
	name := filepath.Join(scratch, "overlay.json")
	return name, os.WriteFile(name, overlay, 0o600)
}
