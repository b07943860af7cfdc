package main

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
)

const (
	// largeToSmall is the size of the large input divided by that of the small one.
	largeToSmall = 10

	// fewestCommandEvents is the lowest -events. It leaves the small input enough dead letters for both replays.
	fewestCommandEvents = 1000
)

// commandGroup is a set of commands that run on the same node, one after the other.
type commandGroup struct {
	// size returns the number of events in the group's input, given -events or the small share of it.
	size    func(events int) int
	prepare func(*commandNode, context.Context) error
	rows    []commandRow
}

// commandRow is one command. It must not depend on the rows before it, because -only can leave those out.
type commandRow struct {
	name string
	// measure runs the command, and fails unless the command has done its job.
	measure  func(*commandNode, context.Context) (commandCost, error)
	baseline *commandBaseline // nil if there is none
}

// commandBaseline is other work on the same input, with which a command is compared.
type commandBaseline struct {
	name    string
	measure func(*commandNode, context.Context) (commandCost, error)
}

// commandCost is what a command or a baseline has used.
type commandCost struct {
	cpu, wall float64 // seconds; cpu is that of the node and the command together
	events    int     // among which the cost is divided
}

func (c commandCost) microsPerEvent() float64 { return c.cpu / float64(c.events) * 1e6 }

// commandResult is one row at one size.
type commandResult struct {
	row            commandRow
	size           int
	cost, baseline commandCost
}

func allEvents(events int) int { return events }

// measureCommands times the commands whose cost grows with the data, once on a small input and once on a large one.
func measureCommands(ctx context.Context, o options) (string, error) {
	if o.events < fewestCommandEvents {
		return "", fmt.Errorf("-events must be at least %d", fewestCommandEvents)
	}

	var small, large []commandResult
	for _, group := range []commandGroup{sendCommands, historyCommands, explainCommands, delayedCommands, deadLetterCommands} {
		group.rows = slices.DeleteFunc(slices.Clone(group.rows), func(r commandRow) bool { return !strings.Contains(r.name, o.only) })
		if len(group.rows) == 0 {
			continue
		}

		onSmall, err := group.measure(ctx, o, group.size(o.events/largeToSmall))
		if err != nil {
			return "", err
		}
		onLarge, err := group.measure(ctx, o, group.size(o.events))
		if err != nil {
			return "", err
		}

		small = append(small, onSmall...)
		large = append(large, onLarge...)
	}

	if len(large) == 0 {
		return "", fmt.Errorf("-only: no row's name contains %q", o.only)
	}
	return commandsTable(small, large), nil
}

// measure runs the group's rows on a new node, with an input of the given size.
func (g commandGroup) measure(ctx context.Context, o options, size int) ([]commandResult, error) {
	node, err := startCommandNode(ctx, o, size)
	if err != nil {
		return nil, err
	}
	defer node.close()

	if err := g.prepare(node, ctx); err != nil {
		return nil, fmt.Errorf("prepare %d events for %s: %w", size, g.rows[0].name, err)
	}

	var results []commandResult
	baselines := map[*commandBaseline]commandCost{}
	for _, row := range g.rows {
		if _, known := baselines[row.baseline]; row.baseline != nil && !known {
			if baselines[row.baseline], err = row.baseline.measure(node, ctx); err != nil {
				return nil, fmt.Errorf("%s, with %d events: %w", row.baseline.name, size, err)
			}
		}

		cost, err := row.measure(node, ctx)
		if err != nil {
			return nil, fmt.Errorf("%s, with %d events: %w", row.name, size, err)
		}

		fmt.Fprintf(os.Stderr, "%-56s %8d events %7.2f CPU s %7.2f s\n", row.name, size, cost.cpu, cost.wall)
		results = append(results, commandResult{row: row, size: size, cost: cost, baseline: baselines[row.baseline]})
	}
	return results, nil
}

// commandsTable puts the two results of each row side by side.
func commandsTable(small, large []commandResult) string {
	var b strings.Builder
	b.WriteString("One run of each command at each size. CPU is that of the node and the command together, and the ratio is that of the large input.\n\n" +
		"| command | small: events | CPU s | wall s | CPU µs per event | large: events | CPU s | wall s | CPU µs per event | CPU ÷ baseline |\n" +
		"|---|---:|---:|---:|---:|---:|---:|---:|---:|---|\n")

	for i, result := range large {
		fmt.Fprintf(&b, "| %s | %s | %s | %s |\n", result.row.name, small[i].cells(), result.cells(), result.ratioCell())
	}
	return b.String()
}

func (r commandResult) cells() string {
	return fmt.Sprintf("%d | %.2f | %.2f | %.1f", r.size, r.cost.cpu, r.cost.wall, r.cost.microsPerEvent())
}

func (r commandResult) ratioCell() string {
	if r.row.baseline == nil {
		return ""
	}
	return fmt.Sprintf("%.1f × %s", r.cost.microsPerEvent()/r.baseline.microsPerEvent(), r.row.baseline.name)
}
