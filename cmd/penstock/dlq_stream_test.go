package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

// pagedLetters is a node with one dead letter on each page, and as many records to export. It counts the pages that it has served.
func pagedLetters(t *testing.T, letters []apitype.DeadLetter) (*fake, *atomic.Int64) {
	var pages atomic.Int64
	return serving(t, func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/v1/dlq/export":
			for _, d := range letters {
				fmt.Fprintf(w, "{\"id\":%q}\n", d.ID)
			}
		case "/v1/dlq":
			pages.Add(1)
			first, _ := strconv.Atoi(r.URL.Query().Get("after"))
			page := apitype.DeadLetterPage{DeadLetters: letters[first:min(first+1, len(letters))]}
			if first+1 < len(letters) {
				page.Next = strconv.Itoa(first + 1)
			}
			_ = json.NewEncoder(w).Encode(page)
		default:
			fmt.Fprint(w, "{}")
		}
	}), &pages
}

var threeLetters = []apitype.DeadLetter{{ID: "first", Reason: "<b>"}, {ID: "second"}, {ID: "third"}}

// watchedOutput calls a function before each write.
type watchedOutput struct {
	io.Writer
	before func(p []byte)
}

func (w watchedOutput) Write(p []byte) (int, error) {
	w.before(p)
	return w.Writer.Write(p)
}

func TestListPrintsEachPageBeforeItAsksForTheNext(t *testing.T) {
	for format, heading := range map[string]string{"table": "EMITTER", "wide": "EMITTER", "json": "dead_letters", "csv": "failed_at"} {
		f, pages := pagedLetters(t, threeLetters)
		var out bytes.Buffer
		var errs screen
		var pagesAtFirstRow int64
		watched := watchedOutput{&out, func(p []byte) {
			if bytes.Contains(p, []byte("first")) {
				pagesAtFirstRow = pages.Load()
			}
		}}

		a := &app{stdin: strings.NewReader(""), stdout: watched, stderr: &errs, environ: []string{"PENSTOCK_ADDR=" + f.URL}}
		require.Zero(t, a.run(t.Context(), []string{"dlq", "list", "-o", format}), errs.String())
		require.EqualValues(t, 1, pagesAtFirstRow, format)
		require.Regexp(t, `(?s)first.*second.*third`, out.String())
		require.Equal(t, 1, strings.Count(out.String(), heading), format)
		require.Contains(t, errs.String(), "listed 1 row")
	}
}

func TestAStreamedListIsTheSameJSONAsAWholeOne(t *testing.T) {
	for _, c := range []struct {
		stored []apitype.DeadLetter
		limit  string
		want   map[string]any
	}{
		{nil, "0", map[string]any{"dead_letters": []any{}}},
		{threeLetters, "0", map[string]any{"dead_letters": threeLetters}},
		{threeLetters, "3", map[string]any{"dead_letters": threeLetters}},
		{threeLetters, "2", map[string]any{"dead_letters": threeLetters[:2], "truncated": true}},
	} {
		var want bytes.Buffer
		require.NoError(t, (&app{stdout: &want, output: "json"}).print(c.want, nil))

		f, _ := pagedLetters(t, c.stored)
		_, out, _ := cli(t, f, "", "dlq", "list", "-o", "json", "-n", c.limit)
		require.Equal(t, want.String(), out)
	}
}

func TestExportToAFileShowsProgress(t *testing.T) {
	f, _ := pagedLetters(t, threeLetters)
	var out bytes.Buffer
	var errs screen

	a := &app{stdin: strings.NewReader(""), stdout: &out, stderr: &errs, environ: []string{"PENSTOCK_ADDR=" + f.URL}}
	require.Zero(t, a.run(t.Context(), []string{"dlq", "export"}), errs.String())
	require.Equal(t, len(threeLetters), strings.Count(out.String(), "\n"))
	require.Contains(t, errs.String(), "exported ")
}
