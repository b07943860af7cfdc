package main

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPurgeFailsIfMatchingEventsRemain(t *testing.T) {
	f := newFake(t, map[string]string{
		"GET /v1/emitters/c/a":        `{"ledger":{"paused":true}}`,
		"POST /v1/emitters/c/a/purge": `{"discarded":9,"kept":2,"start":"counted","warnings":["a job is left"]}`,
	})

	code, out, errs := cli(t, f, "", "emitter", "purge", "c/a", "--type", "promo", "--dry-run")
	require.Zero(t, code, errs)
	require.Contains(t, out, "would keep 2 matching events")
	require.Empty(t, f.changes())

	code, out, errs = cli(t, f, "", "emitter", "purge", "c/a", "--type", "promo", "--reason", "r", "--yes")
	require.Equal(t, exitFailed, code, errs)
	require.Contains(t, out, "kept 2 matching events")
	require.Contains(t, errs, "a job is left")
}

func TestPurgeTakesNoEmptySelectionForAll(t *testing.T) {
	code, _, errs := cli(t, newFake(t, nil), "", "emitter", "purge", "c/a", "--type", "", "--reason", "r", "--yes")
	require.Equal(t, exitUsage, code, errs)
}

func TestAPurgeSaysWhenNoEventHasTheKey(t *testing.T) {
	f := newFake(t, map[string]string{"POST /v1/emitters/c/a/purge": `{}`})
	code, out, errs := cli(t, f, "", "emitter", "purge", "c/a", "--event-key", "mistyped", "--reason", "r", "--yes")
	require.Zero(t, code, errs)
	require.Contains(t, out, "No unfinished event")
}
