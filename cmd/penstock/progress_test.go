package main

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestATerminalSeesTheProgressOfAJob(t *testing.T) {
	var asked atomic.Int64
	f := serving(t, func(w http.ResponseWriter, _ *http.Request) {
		if asked.Add(1) == 1 {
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
