package api

import (
	"bytes"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/dlq"
	"penstock/internal/delivery"
	"penstock/internal/untrusted"
	"penstock/node/dispatch/deadletter"
)

func TestAnExportHidesAPathThatAStoredResponseQuotes(t *testing.T) {
	const token = "hush-0123456789abcdef"
	s := newSurface(t)
	s.putWebhook(`"url":"https://x.example/team/` + token + `"`).ok(nil)
	ch, _ := s.Machine.Channel("c")
	e, _ := s.Machine.EmitterNamed(ch.Index, "e")

	stored, err := os.ReadFile("../../dlq/testdata/format/v1/parked.jsonl")
	require.NoError(t, err)
	record, err := dlq.ParseLine(stored)
	require.NoError(t, err)
	record.EmitterRef = e.EmitterRef
	record.Attempts = []delivery.Attempt{{Class: record.Class, Body: untrusted.Stored([]byte("Cannot POST /team/" + token + ", bad token " + token))}}
	line, err := record.AppendLine(nil)
	require.NoError(t, err)

	var exported bytes.Buffer
	_, err = recordWriter{to: &exported, paths: deadletter.NewPathHider(s.Machine)}.Write(line)
	require.NoError(t, err)
	require.Contains(t, exported.String(), "Cannot POST [redacted], bad token [redacted]")
}
