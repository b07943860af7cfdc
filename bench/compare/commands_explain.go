package main

import (
	"context"
	"errors"
	"time"
)

// laterImports is how often a file of plain orders is sent after the old event. Explaining costs so little for each
// event that it needs a longer history than the other commands.
const laterImports = 10

// explainCommands look for the first event of a long history.
var explainCommands = commandGroup{
	size:    func(events int) int { return laterImports * events },
	prepare: (*commandNode).prepareOldEvent,
	rows: []commandRow{
		{"`explain` of the oldest event", (*commandNode).explainOldEvent, nil},
	},
}

func (n *commandNode) prepareOldEvent(ctx context.Context) error {
	perImport := n.size / laterImports
	err := errors.Join(
		n.declare(ctx, commandChannel, ""),
		n.writeOrders(cloudEventOrdersFile, 1),
		n.writeOrders(plainOrdersFile, perImport))
	if err != nil {
		return err
	}

	if _, err := n.sendFile(ctx, commandChannel, cloudEventOrdersFile, 1); err != nil {
		return err
	}
	time.Sleep(commandDedupWindow)

	for range laterImports {
		if _, err := n.sendFile(ctx, commandChannel, plainOrdersFile, perImport, "--fresh"); err != nil {
			return err
		}
	}
	return nil
}

func (n *commandNode) explainOldEvent(ctx context.Context) (commandCost, error) {
	oldest := orderID(0)
	return n.timeCommand(ctx, printsLines(1, `"id": "`+oldest+`"`), "explain", commandChannel, oldest, "-o", "json")
}
