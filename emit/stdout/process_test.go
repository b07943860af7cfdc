package stdout

import (
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/emit/sink"
	"penstock/event"
	"penstock/internal/delivery"
)

const wholeLine = `{"specversion":"1.0","id":"a"}` + "\n"

// deliverTwice delivers an event twice to a process whose standard output is f, and returns the second result.
func deliverTwice(t *testing.T, f *os.File) sink.Result {
	w, err := OfProcess(f)
	require.NoError(t, err)
	defer w.(*output).file.Close()

	s, batch := New(w, nil), &sink.Batch{Deliveries: []sink.Delivery{{Event: event.Event{ID: "a"}}}}
	s.Deliver(t.Context(), batch)
	return s.Deliver(t.Context(), batch)
}

func TestTheFirstEventIsNotGluedToHalfALineInAFile(t *testing.T) {
	cases := map[string]string{"": "", `{"spec`: "{\"spec\n"}
	if runtime.GOOS == "linux" { // Elsewhere, the file can't be read through its descriptor.
		cases["whole\n"] = "whole\n"
	}

	for left, want := range cases {
		path := filepath.Join(t.TempDir(), "out")
		require.NoError(t, os.WriteFile(path, []byte(left), 0o600))
		f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
		require.NoError(t, err)

		require.True(t, deliverTwice(t, f).OK)
		require.NoError(t, f.Close())
		got, err := os.ReadFile(path)
		require.NoError(t, err)
		require.Equal(t, want+wholeLine+wholeLine, string(got))
	}
}

func TestTheFirstEventIsNotGluedToHalfALineInAPipe(t *testing.T) {
	r, w, err := os.Pipe()
	require.NoError(t, err)
	defer r.Close()
	_, err = w.WriteString(`{"spec`)
	require.NoError(t, err)

	require.True(t, deliverTwice(t, w).OK)
	require.NoError(t, w.Close())
	got, err := io.ReadAll(r)
	require.NoError(t, err)
	require.Equal(t, "{\"spec\n"+wholeLine+wholeLine, string(got))
}

// Only descriptors 1 and 2 can kill a process, so the test runs itself with a broken standard output.
func TestABrokenPipeFailsTheAttemptAndNotTheProcess(t *testing.T) {
	const asChild = "STDOUT_TEST_CHILD"
	if os.Getenv(asChild) != "" {
		result := deliverTwice(t, os.Stdout)
		if result.Class == delivery.ClassTransient {
			_, _ = os.Stderr.WriteString(result.Reason)
		}
		os.Exit(3) // before the test framework prints anything
	}

	r, w, err := os.Pipe()
	require.NoError(t, err)
	require.NoError(t, r.Close())
	defer w.Close()

	var reason strings.Builder
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), asChild+"=1")
	child.Stdout, child.Stderr = w, &reason
	require.EqualError(t, child.Run(), "exit status 3")
	require.Contains(t, reason.String(), "broken pipe")
}

func TestLoggingAFailedAttemptToTheSamePipeDoesNotKillTheProcess(t *testing.T) {
	const asChild = "STDOUT_TEST_CHILD"
	if os.Getenv(asChild) != "" {
		_, _ = os.Stderr.WriteString(deliverTwice(t, os.Stdout).Reason + "\n")
		os.Exit(3)
	}

	r, w, err := os.Pipe()
	require.NoError(t, err)
	require.NoError(t, r.Close())
	defer w.Close()

	child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), asChild+"=1")
	child.Stdout, child.Stderr = w, w
	require.EqualError(t, child.Run(), "exit status 3")
}
