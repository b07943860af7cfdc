package main

import (
	"log"
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestLibrariesLogThroughTheNodesLoggerWithoutQuotedBytes(t *testing.T) {
	defer log.SetOutput(log.Writer())
	var lines strings.Builder
	captureLibraryLog(slog.New(slog.NewJSONHandler(&lines, &slog.HandlerOptions{Level: slog.LevelDebug})))
	log.Printf("Unsolicited response starting with %q", "a payload")
	require.Contains(t, lines.String(), `"level":"DEBUG","msg":"library output","text":"Unsolicited response starting with"}`)
}
