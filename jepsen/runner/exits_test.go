//go:build linux

package runner

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/jepsen/control"
	"penstock/jepsen/history"
)

// A node that crashes by itself fails the run, however quickly it returns.
func TestAProcessThatEndsByItselfIsAViolation(t *testing.T) {
	dir := t.TempDir()
	faults, err := history.Create[history.Fault](filepath.Join(dir, "faults.jsonl"))
	require.NoError(t, err)
	r := &run{o: Options{Quiet: true}, dir: dir, clock: history.NewClock(), faults: faults}
	n := &control.Node{ID: "n2", Host: "n2"}
	r.exited(n, control.Exit{Code: -1, Signal: syscall.SIGKILL}, true)
	r.exited(n, control.Exit{Code: 2}, false)
	r.exited(n, control.Exit{Code: -1, Signal: syscall.SIGKILL}, false)
	r.o.Chaos = true
	r.exited(n, control.Exit{Code: -1, Signal: syscall.SIGKILL}, false) // it kills itself there
	require.NoError(t, faults.Close())
	require.EqualValues(t, 2, r.unexpected.Load())

	kept, err := history.Read[history.Fault](filepath.Join(dir, "faults.jsonl"))
	require.NoError(t, err)
	var phases []string
	for _, f := range kept {
		phases = append(phases, f.Phase)
	}
	require.Equal(t, []string{history.Exited, history.Violation, history.Violation, history.Exited}, phases)
	require.Contains(t, kept[1].Detail, "exit code 2")
}

func TestPanicsAndDataRacesInALogAreAlarms(t *testing.T) {
	dir := t.TempDir()
	text := "{\"msg\":\"panic: in a field is none\"}\nWARNING: DATA RACE\npanic: runtime error: nil map\n"
	require.NoError(t, os.WriteFile(filepath.Join(dir, "n1.log"), []byte(text), 0o600))
	found, err := alarms(dir)
	require.NoError(t, err)
	require.Equal(t, []string{"n1.log:2: WARNING: DATA RACE", "n1.log:3: panic: runtime error: nil map"}, found)
}
