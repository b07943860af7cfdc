//go:build linux

package control

import (
	"bufio"
	"encoding/json"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// clockProgram prints both of its clocks for every input line. Like a node, it reads them with time.Now.
const clockProgram = `package main

import ("bufio"; "fmt"; "os"; "time")

func main() {
	start := time.Now()
	for in := bufio.NewScanner(os.Stdin); in.Scan(); {
		fmt.Printf("{\"wall\":%d,\"passed\":%d}\n", time.Now().UnixNano(), time.Since(start))
	}
}`

// clocked is the running program, with a separate wall clock.
type clocked struct {
	process *Process
	in      io.Writer
	out     *bufio.Reader
}

// requireOffset requires that the program's wall clock is ahead of ours by offset, and returns the program's elapsed time.
func (c *clocked) requireOffset(t *testing.T, offset time.Duration, why string) (passed time.Duration) {
	t.Helper()
	asked := time.Now()
	_, err := io.WriteString(c.in, "\n")
	require.NoError(t, err)
	line, err := c.out.ReadBytes('\n')
	require.NoError(t, err)
	var said struct{ Wall, Passed int64 }
	require.NoError(t, json.Unmarshal(line, &said))

	// The program read its clock between our question and its response, however long that took.
	const precision = time.Second
	require.WithinRange(t, time.Unix(0, said.Wall).Add(-offset), asked.Add(-precision), time.Now().Add(precision), why)
	return time.Duration(said.Passed)
}

func buildClockProgram(t *testing.T) string {
	if !haveWallClocks {
		t.Skip(errMachine)
	}
	dir := t.TempDir()
	source, binary := filepath.Join(dir, "main.go"), filepath.Join(dir, "clocked")
	require.NoError(t, os.WriteFile(source, []byte(clockProgram), 0o600))
	build := exec.Command("go", "build", "-o", binary, source)
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	said, err := build.CombinedOutput()
	require.NoError(t, err, "%s", said)
	return binary
}

// startClocked runs the program behind other programs, each of which execs the next.
func startClocked(t *testing.T, p *Process, pipes string) *clocked {
	require.NoError(t, p.Start())
	t.Cleanup(func() {
		if p.Running() {
			_, _ = p.Kill(t.Context())
		}
	})
	in, err := os.OpenFile(filepath.Join(pipes, "in"), os.O_RDWR, 0)
	require.NoError(t, err)
	out, err := os.OpenFile(filepath.Join(pipes, "out"), os.O_RDWR, 0)
	require.NoError(t, err)
	t.Cleanup(func() { in.Close(); out.Close() })
	return &clocked{p, in, bufio.NewReader(out)}
}

func TestAProcessHasASeparateWallClock(t *testing.T) {
	binary, pipes := buildClockProgram(t), t.TempDir()
	for _, name := range []string{"in", "out"} {
		require.NoError(t, exec.Command("mkfifo", filepath.Join(pipes, name)).Run())
	}
	script := "exec env -i " + binary + " <>" + pipes + "/in 1<>" + pipes + "/out" // either way alone waits for the other end

	p := NewProcess("clocked", "", t.TempDir()+"/log", nil, []string{"sh", "-c", script})
	p.Clock = NewWallClock(binary, 10*time.Minute)
	began := time.Now()
	c := startClocked(t, p, pipes)
	before := c.requireOffset(t, 10*time.Minute, "at the start, behind a shell and env")

	toThe1970s := -time.Duration(time.Now().UnixNano()) + 24*time.Hour
	for _, offset := range []time.Duration{-2 * time.Hour, toThe1970s, 0, 20 * time.Second} {
		require.NoError(t, p.Clock.Step(offset))
		passed := c.requireOffset(t, offset, "a step")
		require.GreaterOrEqual(t, passed, before, "monotonic time does not step back")
		require.LessOrEqual(t, passed, time.Since(began), "monotonic time does not step forward")
		before = passed
	}

	_, err := p.Kill(t.Context())
	require.NoError(t, err)
	require.NoError(t, p.Clock.Step(time.Hour), "nobody has it")
	startClocked(t, p, pipes).requireOffset(t, time.Hour, "a process that is started again has the clock of the last")
}

func TestStartWithAClockFailsIfTheProgramNeverRuns(t *testing.T) {
	binary := buildClockProgram(t)
	p := NewProcess("other", "", t.TempDir()+"/log", nil, []string{"sh", "-c", "exit 3"})
	p.Clock = NewWallClock(binary, time.Hour)
	require.ErrorContains(t, p.Start(), "ended before it ran the program")
	require.False(t, p.Running())
}
