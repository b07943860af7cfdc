package main

import (
	"context"
	"fmt"
)

// The emitters of historyCommands.
const (
	refundsEmitter = "refunds" // has delivered what its filter selects
	backlogEmitter = "backlog" // is paused, and has delivered nothing
)

// historyCommands read through all events of a channel.
var historyCommands = commandGroup{
	size:    allEvents,
	prepare: (*commandNode).prepareHistory,
	rows: []commandRow{
		{"`tail -o json`", tailAs("json"), zstdBaseline},
		{"`tail`", tailAs("table"), zstdBaseline},
		{"`tail -o csv`", tailAs("csv"), zstdBaseline},
		{"`search FIELD=VALUE` for a common value", (*commandNode).searchCommonValue, nil},
		{"`replay --dry-run` through a filter", (*commandNode).replayDryRun, nil},
		{"`emitter purge --event-key`", (*commandNode).purgeOneKey, nil},
	},
}

var zstdBaseline = &commandBaseline{"`zstd -d`", (*commandNode).decompressOrders}

func (n *commandNode) prepareHistory(ctx context.Context) error {
	filter := fmt.Sprintf(`"filter":"data.quantity == %d",`, refundQuantity)
	if err := n.declare(ctx, commandChannel, customerAsKey, n.webhook(refundsEmitter, filter), n.webhook(backlogEmitter, "")); err != nil {
		return err
	}
	if err := n.importOrders(ctx, refundsEmitter, backlogEmitter); err != nil {
		return err
	}

	counts, err := n.drain(ctx, refundsEmitter)
	if err != nil {
		return err
	}
	return wantCount("delivered refunds", int(counts.Delivered), n.refunds())
}

func (n *commandNode) decompressOrders(ctx context.Context) (commandCost, error) {
	compressed := n.path("orders.zst")
	if _, err := n.timeProgram(ctx, nil, "zstd", "-1", n.path(cloudEventOrdersFile), "-o", compressed); err != nil {
		return commandCost{}, err
	}
	return n.timeProgram(ctx, nil, "zstd", "-d", "--stdout", compressed)
}

func tailAs(format string) func(*commandNode, context.Context) (commandCost, error) {
	return func(n *commandNode, ctx context.Context) (commandCost, error) {
		return n.timeCommand(ctx, printsLines(n.size, orderIDPrefix), "tail", commandChannel, "-o", format)
	}
}

// searchCommonValue looks for a digit that nearly every event contains, although few have it in that field.
func (n *commandNode) searchCommonValue(ctx context.Context) (commandCost, error) {
	condition := fmt.Sprint("quantity=", refundQuantity)
	return n.timeCommand(ctx, printsLines(n.refunds(), refundType), "search", commandChannel, condition, "-n", "0", "-o", "json")
}

func (n *commandNode) replayDryRun(ctx context.Context) (commandCost, error) {
	check := printsCounts(map[string]int{"total": n.size, "selected": n.refunds()})
	return n.timeCommand(ctx, check, "replay", commandChannel+"/"+refundsEmitter, "--since", "1d", "--dry-run", "-o", "json")
}

func (n *commandNode) purgeOneKey(ctx context.Context) (commandCost, error) {
	check := printsCounts(map[string]int{"discarded": n.refunds()})
	return n.timeCommand(ctx, check,
		"emitter", "purge", commandChannel+"/"+backlogEmitter, "--event-key", refundCustomer, "--reason", "bench", "--yes", "-o", "json")
}
