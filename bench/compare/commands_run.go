package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
)

// outputCheck fails unless a command has printed what it should.
type outputCheck func(output io.Reader) error

// timeCommand runs penstock with its output in a file, and checks that output once the time is taken.
func (n *commandNode) timeCommand(ctx context.Context, check outputCheck, args ...string) (commandCost, error) {
	output, err := os.Create(n.path("output"))
	if err != nil {
		return commandCost{}, err
	}
	defer output.Close()
	defer os.Remove(output.Name())

	if err := n.awaitIdle(ctx); err != nil {
		return commandCost{}, err
	}

	var own commandCost
	cost, err := n.costOf(func() (err error) {
		own, err = n.timeProgram(ctx, output, n.binary, append([]string{"--addr", n.address}, args...)...)
		return err
	})
	if err != nil {
		return commandCost{}, err
	}
	cost.cpu += own.cpu

	if _, err := output.Seek(0, io.SeekStart); err != nil {
		return commandCost{}, err
	}
	return cost, check(output)
}

// timeProgram returns the cost of a program alone, which must exit with 0. If output is nil, the output is discarded.
func (n *commandNode) timeProgram(ctx context.Context, output io.Writer, program string, args ...string) (commandCost, error) {
	ctx, cancel := context.WithTimeout(ctx, commandPatience)
	defer cancel()

	var complaints bytes.Buffer
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Stdout, cmd.Stderr = output, &complaints

	cost, err := n.costOf(cmd.Run)
	if err != nil {
		return commandCost{}, fmt.Errorf("%s: %w: %s", program, err, &complaints)
	}

	cost.cpu = (cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()).Seconds()
	return cost, nil
}

// printsLines expects the given number of lines that contain text. It ignores other lines, such as headings.
func printsLines(want int, text string) outputCheck {
	return func(output io.Reader) error {
		got, needle := 0, []byte(text)
		lines := bufio.NewScanner(output)
		for lines.Scan() {
			if bytes.Contains(lines.Bytes(), needle) {
				got++
			}
		}

		if err := lines.Err(); err != nil {
			return err
		}
		return wantCount(fmt.Sprintf("lines with %q", text), got, want)
	}
}

// printsCounts expects a JSON object that has the given members.
func printsCounts(want map[string]int) outputCheck {
	return func(output io.Reader) error {
		var members map[string]any
		if err := json.NewDecoder(output).Decode(&members); err != nil {
			return fmt.Errorf("decode the output: %w", err)
		}

		for name, count := range want {
			if members[name] != float64(count) {
				return fmt.Errorf("the output should have %s: %d, but is %v", name, count, members)
			}
		}
		return nil
	}
}

func wantCount(what string, got, want int) error {
	if got != want {
		return fmt.Errorf("%d %s instead of %d", got, what, want)
	}
	return nil
}
