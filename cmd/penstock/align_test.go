package main

import (
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOneLongCellWidensOnlyItsOwnRow(t *testing.T) {
	long := strings.Repeat("x", 4000)
	table := func(w io.Writer) {
		row(w, "ID", "EVENT", "STATE")
		row(w, long, "a", "dead")
		row(w, "2", long, "dead")
		row(w, "3", "c", "dead")
	}
	want := "ID  EVENT  STATE\n" + long + "  a      dead\n2   " + long + "  dead\n3   c      dead\n"

	var out strings.Builder
	require.NoError(t, (&app{stdout: &out}).print(nil, table))
	require.Equal(t, want, out.String())

	p := &page{format: "wide"}
	p.table(table)
	require.Equal(t, want, p.text.String())
}
