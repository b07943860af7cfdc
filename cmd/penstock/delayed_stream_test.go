package main

import (
	"bytes"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDelayedListPrintsEachPageBeforeItAsksForTheNext(t *testing.T) {
	pages := map[string]string{
		"":  `{"events":[],"next":"a"}`,
		"a": `{"events":[{"event_id":"first"}],"next":"b"}`,
		"b": `{"events":[{"event_id":"second"}]}`,
	}

	for format, heading := range map[string]string{"table": "EMITTER", "json": `"truncated": false`} {
		var asked, askedAtFirstRow atomic.Int64
		node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			asked.Add(1)
			w.Header().Set("Content-Type", "application/json")
			_, _ = io.WriteString(w, pages[r.URL.Query().Get("after")])
		}))
		t.Cleanup(node.Close)

		var out, errs bytes.Buffer
		watched := watchedOutput{&out, func(p []byte) {
			if bytes.Contains(p, []byte("first")) {
				askedAtFirstRow.Store(asked.Load())
			}
		}}

		a := &app{stdin: strings.NewReader(""), stdout: watched, stderr: &errs, environ: []string{"PENSTOCK_ADDR=" + node.URL}}
		require.Zero(t, a.run(t.Context(), []string{"delayed", "list", "later", "-n", "0", "-o", format}), errs.String())
		require.EqualValues(t, 2, askedAtFirstRow.Load(), format)
		require.Regexp(t, `(?s)first.*second`, out.String())
		require.Equal(t, 1, strings.Count(out.String(), heading), format)
	}
}
