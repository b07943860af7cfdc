package main

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestATerminalSeesTheProgressOfAJob(t *testing.T) {
	var asked atomic.Int64
	f := serving(t, func(w http.ResponseWriter, _ *http.Request) {
		if asked.Add(1) <= 2 { // The first request only checks that the job exists.
			fmt.Fprint(w, `{"total":4,"delivered":1,"pending":3,"detail":"\u001b[2J"}`)
		} else {
			fmt.Fprint(w, `{"state":"done","ended_at":"t"}`)
		}
	})
	code, _, errs := onScreen(t.Context(), f, "", nil, "job", "show", "j", "--wait")
	require.Zero(t, code, errs)
	require.Equal(t, "\r\033[K█████░░░░░░░░░░░░░░░  25% 1 delivered, 0 failed, 3 pending; \uFFFD[2J\r\033[K", errs)
}

func TestATerminalSeesTheProgressOfFiles(t *testing.T) {
	f := newFake(t, map[string]string{"POST /v1/channels/c/events": `{"index":7,"accepted":1}`, "POST /v1/cluster/backup": "not a backup"})
	file := filepath.Join(t.TempDir(), "two.ndjson")
	require.NoError(t, os.WriteFile(file, []byte("{}\n{}\n"), 0o600))
	for says, args := range map[string][]string{
		" 50% sent 1 event": {"send", "c", file, "--batch-events", "1"},
		"% verified":        {"backup", "verify", file},
		"downloaded":        {"backup", "--to", file + ".backup"},
	} {
		_, _, errs := onScreen(t.Context(), f, "", nil, args...)
		require.Contains(t, errs, says)
	}
}

func TestTablesShowTimesInWholeSeconds(t *testing.T) {
	const at = `"2026-01-02T03:04:05.123456789Z"`
	for command, response := range map[string]string{
		"job show j": `{"started_at":` + at + `,"ended_at":` + at + `}`,
		"dlq list":   `{"dead_letters":[{"dead_lettered_at":` + at + `}]}`,
		"audit":      `{"records":[{"at":` + at + `}]}`,
	} {
		f := serving(t, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, response) })
		code, out, errs := cli(t, f, "", append(strings.Fields(command), "-o", "wide")...)
		require.Zero(t, code, errs)
		require.Contains(t, out, "2026-01-02T03:04:05Z", command)
		require.NotContains(t, out, ".123", command)
	}
}
