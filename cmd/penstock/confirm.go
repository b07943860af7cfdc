package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/internal/humanize"
)

// withYesFlag adds --yes to a command that calls confirm.
func (a *app) withYesFlag(c *cobra.Command) *cobra.Command {
	c.Flags().BoolVarP(&a.yes, "yes", "y", false, "do not ask for confirmation; required without a terminal")
	return c
}

// confirm announces an action that destroys or resends in bulk, and returns nil if the operator agrees or has passed --yes.
// action completes the sentence "This will ..." and includes the count. Each of the details gets a line below it.
func (a *app) confirm(ctx context.Context, c *client.Client, action string, details ...string) error {
	a.announce(ctx, c, action, details...)
	if a.yes {
		return nil
	}
	if !a.canAsk() {
		return usageError{errors.New("nothing was changed; without a terminal, confirm with --yes")}
	}
	if !a.askToContinue() {
		return errors.New("nothing was changed")
	}
	return nil
}

// announce is confirm without the question.
func (a *app) announce(ctx context.Context, c *client.Client, action string, details ...string) {
	a.notef("On %s, this will %s.", a.describeCluster(ctx, c), action)
	for _, detail := range details {
		a.notef("  %s", sanitize(detail))
	}
}

// canAsk reports whether a person can see a question and answer it.
func (a *app) canAsk() bool { return isTerminal(a.stdin) && isTerminal(a.stderr) }

// askToContinue reports whether the operator answers yes. The end of the input means no.
func (a *app) askToContinue() bool {
	fmt.Fprint(a.stderr, "Continue? [y/N] ")
	answer, _ := bufio.NewReader(io.LimitReader(a.stdin, 100)).ReadString('\n')
	answer = strings.ToLower(strings.TrimSpace(answer))
	return answer == "y" || answer == "yes"
}

// confirmCounts is confirm for an action on events. counts holds their number by CHANNEL/EMITTER. Each note gets a line after them.
func (a *app) confirmCounts(ctx context.Context, c *client.Client, verb string, counts map[string]uint64, notes ...string) error {
	var total uint64
	var details []string
	for _, emitter := range slices.Sorted(maps.Keys(counts)) {
		total += counts[emitter]
		details = append(details, emitter+": "+humanize.Count(counts[emitter], "event"))
	}
	return a.confirm(ctx, c, verb+" "+humanize.Count(total, "event"), append(details, notes...)...)
}

// describeCluster returns "cluster NAME". It falls back to the addresses, because a token may be allowed to make a change
// without being allowed to read the name.
func (a *app) describeCluster(ctx context.Context, c *client.Client) string {
	view, err := c.Cluster(ctx)
	if err != nil {
		return "the cluster at " + a.addr
	}
	return "cluster " + sanitize(view.Cluster)
}
