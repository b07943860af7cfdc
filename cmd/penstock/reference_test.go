package main

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"
)

// commandsMarker separates the hand-written head of the page from the generated rest.
const commandsMarker = "<!-- Generated from the commands: go test ./cmd/penstock -run CommandsDocument -update -->\n\n"

func TestCommandsDocumentIsCurrent(t *testing.T) {
	t.Setenv("TMPDIR", "/tmp") // the default of a flag

	const path = "../../docs/reference/commands.md"
	page, err := os.ReadFile(path)
	require.NoError(t, err)
	head, _, found := strings.Cut(string(page), commandsMarker)
	require.True(t, found, "%s lacks the marker %q", path, commandsMarker)

	root := new(app).rootCommand()
	var b strings.Builder
	b.WriteString(head + commandsMarker + "| command | does |\n|---|---|\n")
	for _, c := range documented(root) {
		fmt.Fprintf(&b, "| [`%s`](#penstock-%[1]s) | %s |\n", c.Name(), c.Short)
	}
	for _, c := range documented(root) {
		describeCommand(&b, c, "##")
	}

	if *update {
		require.NoError(t, os.WriteFile(path, []byte(b.String()), 0o644))
		return
	}
	require.Equal(t, b.String(), string(page), "run this test with -update")
}

func documented(parent *cobra.Command) (commands []*cobra.Command) {
	for _, c := range parent.Commands() {
		if c.IsAvailableCommand() {
			commands = append(commands, c)
		}
	}
	return commands
}

// describeCommand keeps the help in a block, because it is laid out for a terminal.
func describeCommand(b *strings.Builder, c *cobra.Command, level string) {
	fmt.Fprintf(b, "\n%s %s\n\n%s.\n", level, c.CommandPath(), c.Short)
	shortenSwitches(c.LocalFlags())
	var help []string
	for _, part := range []string{c.Long, c.Example, c.LocalFlags().FlagUsagesWrapped(120)} {
		if part != "" {
			help = append(help, strings.TrimRight(part, "\n"))
		}
	}
	if len(help) > 0 || !c.HasSubCommands() {
		fmt.Fprintf(b, "\n```text\n%s\n```\n", strings.Join(append([]string{c.UseLine()}, help...), "\n\n"))
	}
	for _, sub := range documented(c) {
		describeCommand(b, sub, "###")
	}
}
