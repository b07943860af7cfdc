package main

import (
	"context"
	"errors"
)

// plainChannel takes the baseline's events, so that both imports begin with an empty channel.
const plainChannel = "plain"

// sendCommands import a file into a channel without emitters.
var sendCommands = commandGroup{
	size:    allEvents,
	prepare: (*commandNode).prepareImports,
	rows: []commandRow{
		{"`send` of CloudEvents", (*commandNode).sendCloudEvents, plainSendBaseline},
		{"`send --dry-run` of CloudEvents", (*commandNode).sendDryRun, plainSendBaseline},
	},
}

var plainSendBaseline = &commandBaseline{"`send` of plain JSON", (*commandNode).sendPlainJSON}

func (n *commandNode) prepareImports(ctx context.Context) error {
	return errors.Join(
		n.declare(ctx, commandChannel, ""),
		n.declare(ctx, plainChannel, ""),
		n.writeOrders(cloudEventOrdersFile, n.size),
		n.writeOrders(plainOrdersFile, n.size))
}

func (n *commandNode) sendPlainJSON(ctx context.Context) (commandCost, error) {
	return n.sendFile(ctx, plainChannel, plainOrdersFile, n.size)
}

func (n *commandNode) sendCloudEvents(ctx context.Context) (commandCost, error) {
	return n.sendFile(ctx, commandChannel, cloudEventOrdersFile, n.size)
}

func (n *commandNode) sendDryRun(ctx context.Context) (commandCost, error) {
	check := printsCounts(map[string]int{"would_send": n.size, "invalid": 0})
	return n.timeCommand(ctx, check, "send", commandChannel, n.path(cloudEventOrdersFile), "--dry-run", "-o", "json")
}
