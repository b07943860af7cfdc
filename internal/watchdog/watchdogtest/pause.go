// Package watchdogtest pauses a real process during a simulated disk operation. If the code under test
// mistakes the pause for a stalled disk, the process exits and the test fails.
package watchdogtest

import (
	"bufio"
	"bytes"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"
)

const (
	child   = "PENSTOCK_TEST_PAUSED_PROCESS"
	stalled = "the disk is asked"
	// Limit is a good limit for the watch under test, and Pause is how long the process is stopped.
	Limit = time.Second
	Pause = Limit + time.Second/2
)

// Run re-executes the test to run operation in a child process. When operation calls disk, Run pauses the
// child for longer than Limit. disk returns shortly after the child resumes. The child must succeed.
func Run(t *testing.T, operation func(disk func())) {
	t.Helper()
	if os.Getenv(child) != "" {
		operation(waitForParent)
		return
	}

	cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.v")
	cmd.Env = append(os.Environ(), child+"=1")
	stdin, err := cmd.StdinPipe()
	check(t, err)
	out, err := cmd.StdoutPipe()
	check(t, err)
	cmd.Stderr = cmd.Stdout
	check(t, cmd.Start())
	defer func() { _ = cmd.Process.Kill() }() // when a check below fails

	// Wait until the child is inside its disk operation.
	lines := bufio.NewReader(out)
	output := &bytes.Buffer{}
	for {
		line, err := lines.ReadString('\n')
		output.WriteString(line)
		if strings.Contains(line, stalled) {
			break
		}
		if err != nil {
			t.Fatalf("the process ended early:\n%s", output)
		}
	}

	check(t, cmd.Process.Signal(syscall.SIGSTOP))
	time.Sleep(Pause)
	check(t, cmd.Process.Signal(syscall.SIGCONT))
	time.Sleep(Limit / 4) // time for a timer that was due during the pause
	check(t, stdin.Close())

	_, err = io.Copy(output, lines)
	check(t, err)
	if err := cmd.Wait(); err != nil {
		t.Fatalf("the process did not survive its pause: %v\n%s", err, output)
	}
	if !strings.Contains(output.String(), "--- PASS: "+t.Name()) {
		t.Fatalf("the process did not run the test:\n%s", output)
	}
}

// waitForParent is a disk that responds once stdin is closed.
func waitForParent() {
	_, _ = os.Stdout.WriteString(stalled + "\n")
	_, _ = io.Copy(io.Discard, os.Stdin)
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
