package main

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/humanize"
	"penstock/internal/loop"
)

const (
	stateParked   = "parked"
	stateRetrying = "retrying"
	statePoison   = "poison"

	// maxShownGroups limits the number of groups in the default output.
	maxShownGroups = 20

	keyUsage = "only events with this order key; requires the consumer role"

	scanPollInterval = 200 * time.Millisecond
)

func (a *app) dlqCommand() *cobra.Command {
	var s apitype.Selector
	c := &cobra.Command{
		Use:   "dlq [CHANNEL[/EMITTER]]",
		Short: "Show failed events by cause, and replay or discard them",
		Long: `Group dead, poison and parked events by cause, and show the destination's response and the command to run next.
The list, export, replay and discard commands select events with the same flags.`,
		Args: args(cobra.MaximumNArgs(1)),
	}
	c.RunE = func(cmd *cobra.Command, list []string) error {
		t, err := optionalTarget(list)
		if err != nil {
			return err
		}

		s.Channel, s.Emitter = t.channel, t.emitter
		err = a.withClient(func(c *client.Client) error { return a.showGroups(cmd.Context(), c, s) })
		if isProblem(err, apitype.KindNoSuchChannel) {
			return fmt.Errorf("%w%s", err, suggestCommand(cmd, t.channel))
		}
		return err
	}

	addSelector(c, &s)
	c.AddCommand(
		a.dlqListCommand(),
		a.dlqShowCommand(),
		a.dlqReplayCommand(),
		a.dlqDiscardCommand(),
		a.dlqExportCommand(),
	)
	return a.withStaleFlag(c)
}

// addSelector adds the flags that choose dead letters. The node checks their values, apart from the state.
func addSelector(c *cobra.Command, s *apitype.Selector) {
	f := c.Flags()
	f.StringVar(&s.State, "state", "", "only events in this state: dead, poison, parked or retrying")
	f.StringVar(&s.Type, "type", "", "only events of this type, or with a prefix such as order.*")
	f.StringVar(&s.Key, "event-key", "", keyUsage)
	f.StringVar(&s.Error, "error", "", "only failures with this status (404), range (4xx) or class (transient)")
	f.StringVar(&s.Fingerprint, "fingerprint", "", `only this cause, as "penstock dlq" prints it`)
	addTimeFlag(c, &s.Since, "since", "only failures after this time")
	addTimeFlag(c, &s.Until, "until", "only failures before this time")

	c.PreRunE = func(*cobra.Command, []string) error {
		if !slices.Contains([]string{"", "dead", statePoison, stateParked, stateRetrying}, s.State) {
			return usageError{fmt.Errorf("--state %q: want dead, poison, parked or retrying", s.State)}
		}
		return nil
	}
}

// selectedEmitters returns the selector's emitter, or else those of its channel that may have selected events.
func selectedEmitters(ctx context.Context, c *client.Client, s apitype.Selector) ([]string, error) {
	if s.Emitter != "" {
		return []string{s.Emitter}, nil
	}

	names, err := emittersWhere(ctx, c, s.Channel, func(e apitype.LedgerRow) bool {
		counts := map[string]uint64{
			"":            e.Dead + e.Poison + e.Parked,
			"dead":        e.Dead,
			statePoison:   e.Poison,
			stateParked:   e.Parked,
			stateRetrying: e.Pending,
		}
		return counts[s.State] > 0
	})
	if err == nil && len(names) == 0 {
		err = checkSelector(ctx, c, s)
	}
	return names, err
}

// checkSelector lets the node check the selector of a command that has no emitter to send it to. A mistake in the flags would
// otherwise look like a selection that matches nothing.
func checkSelector(ctx context.Context, c *client.Client, s apitype.Selector) error {
	if s == (apitype.Selector{Channel: s.Channel}) {
		return nil
	}

	_, err := retryWhileScanning(ctx, func() ([]apitype.DeadLetter, error) {
		return c.DeadLetters(ctx, client.DeadLetterFilter{Selector: s, Limit: 1})
	})
	return err
}

// retryWhileScanning retries a read while the node is still reading the types or keys of the failed events, for at most retryTimeout.
func retryWhileScanning[T any](ctx context.Context, read func() (T, error)) (T, error) {
	for deadline := time.Now().Add(retryTimeout); ; {
		out, err := read()
		p, ok := client.AsProblem(err)
		overloaded := ok && p.Kind() == apitype.KindOverloaded
		if !overloaded || time.Now().After(deadline) {
			return out, err
		}

		if !loop.Sleep(ctx, scanPollInterval) {
			return out, err
		}
	}
}

func (a *app) showGroups(ctx context.Context, c *client.Client, s apitype.Selector) error {
	all, err := completeGroups(ctx, c, s)
	if err != nil {
		return err
	}

	if !all.Complete {
		defer a.warn([]string{"the node is still fetching some of the responses; try again shortly"})
	}
	return a.printPage(all, func(p *page) {
		p.groups(all, s, func(g apitype.Group) bool { return hasReusedID(ctx, c, g) })
	})
}

// hasReusedID reports whether the newest event of a group is poison because it reused an id. It only improves the advice, so
// it reports false if it can't read the event.
func hasReusedID(ctx context.Context, c *client.Client, g apitype.Group) bool {
	if g.State != statePoison || g.Example == "" {
		return false
	}

	var letter apitype.DeadLetter
	if raw, err := c.DeadLetter(ctx, g.Example); err != nil || json.Unmarshal(raw, &letter) != nil {
		return false
	}
	e, err := (&eventFetcher{client: c}).at(ctx, g.Channel, letter.Position)
	return err == nil && e.IsConflict()
}

// completeGroups asks until the node has fetched all responses, for at most retryTimeout.
func completeGroups(ctx context.Context, c *client.Client, s apitype.Selector) (apitype.Groups, error) {
	for deadline := time.Now().Add(retryTimeout); ; {
		all, err := retryWhileScanning(ctx, func() (apitype.Groups, error) { return c.Groups(ctx, s) })
		if err != nil || all.Complete || time.Now().After(deadline) || !loop.Sleep(ctx, scanPollInterval) {
			return all, err
		}
	}
}

func (p *page) groups(all apitype.Groups, s apitype.Selector, needsForce func(apitype.Group) bool) {
	switch {
	case len(all.Groups) == 0 && s == apitype.Selector{}:
		p.line(green, "There are no dead letters, and no poison or parked events")
		return
	case len(all.Groups) == 0:
		p.line(bold, "No event matches")
		return
	}

	p.line(bold, humanize.Count(all.Events, "event")+" not delivered, in "+humanize.Count(len(all.Groups), "group"))
	shown := all.Groups
	if p.format != "wide" {
		shown = shown[:min(len(shown), maxShownGroups)]
	}
	for _, g := range shown {
		p.endLine()
		p.group(g, s, needsForce(g))
	}
	p.endLine()

	if len(shown) < len(all.Groups) {
		p.paragraph("", fmt.Sprintf("These are the %d largest groups. --output wide shows all.", len(shown)))
	}
	p.paragraph("", "Fix the cause before you send events again. To discard them instead, use penstock dlq discard with the same selection and --reason.")
}

func (p *page) group(g apitype.Group, s apitype.Selector, needsForce bool) {
	title := g.Channel + "/" + g.Emitter + ", " + humanize.Count(g.Events, "event")
	if g.Type != "" {
		title += fmt.Sprintf(" of %.80s", g.Type)
	}

	p.put(tints[g.State], g.State+": ")
	p.line(bold, title)
	p.paragraph("  ", g.Reason+" "+quoted(g.Response))
	p.paragraph("  ", fmt.Sprintf("The first failed %s ago, and the last %s ago.", humanize.Duration(time.Since(g.First)), humanize.Duration(time.Since(g.Last))))

	command := nextCommand(g, s)
	switch {
	case g.Selector == nil:
		p.paragraph("  ", "There are too many causes to show, so select these with --error or --type. This lists the events of all causes:")
	case g.State == stateRetrying:
		p.paragraph("  ", "These events are retried automatically. This lists them:")
	case needsForce:
		p.paragraph("  ", "An event that reused an id is only sent with --force, which also sends any others in this group that are still invalid:")
		command += " --force"
	}
	p.line(cyan, "    "+command)
}

// nextCommand returns the command to suggest for a group, which is usually one that sends its events again.
func nextCommand(g apitype.Group, s apitype.Selector) string {
	var flags strings.Builder
	add := func(name, value string) {
		if value != "" {
			flags.WriteString(" --" + name + " " + humanize.Shell(value))
		}
	}

	flags.WriteString(" " + g.Channel + "/" + g.Emitter)
	add("type", g.Type)
	add("event-key", s.Key)
	add("fingerprint", g.Fingerprint)
	add("since", s.Since)
	add("until", s.Until)

	add("state", g.State)

	// The group of the rarest causes has nothing in common to select them by.
	if g.Selector == nil || g.State == stateRetrying {
		return "penstock dlq list" + flags.String()
	}
	return "penstock dlq replay" + flags.String() + " --wait"
}
