package main

import (
	"context"
	"fmt"
	"strconv"
	"time"
)

const (
	remindersEmitter = "reminders"

	// firstReminder is far enough away that no event becomes due during the run.
	firstReminder = 24 * time.Hour

	// listedReminders is the default limit of "delayed list".
	listedReminders = 100
)

// delayedCommands list events whose due times are scattered, so that their order is not that of the log.
var delayedCommands = commandGroup{
	size:    allEvents,
	prepare: (*commandNode).prepareReminders,
	rows: []commandRow{
		{"`delayed list --type` with rare matches", (*commandNode).listRareReminders, nil},
		{"`delayed list --type` without a match", (*commandNode).listNoReminders, nil},
		{"`delayed list -n 0`", (*commandNode).listAllReminders, nil},
	},
}

func (n *commandNode) prepareReminders(ctx context.Context) error {
	earliest := time.Now().Add(firstReminder).Format(time.RFC3339)
	deliverAt := fmt.Sprintf(`"deliver_at":"timestamp('%s') + duration(string(data.remind_after) + 's')",`, earliest)
	if err := n.declare(ctx, commandChannel, "", n.webhook(remindersEmitter, deliverAt)); err != nil {
		return err
	}
	if err := n.importOrders(ctx); err != nil {
		return err
	}

	return n.await(ctx, "all events to be scheduled", func() error {
		emitter, err := n.api.Emitter(ctx, commandChannel, remindersEmitter)
		if err != nil {
			return err
		}
		return wantCount("delayed events", int(emitter.Delayed), n.size)
	})
}

func (n *commandNode) listRareReminders(ctx context.Context) (commandCost, error) {
	check := printsLines(min(n.refunds(), listedReminders), refundType)
	return n.timeCommand(ctx, check, "delayed", "list", commandChannel, "--type", refundType, "-n", strconv.Itoa(listedReminders))
}

func (n *commandNode) listNoReminders(ctx context.Context) (commandCost, error) {
	return n.timeCommand(ctx, printsLines(0, orderIDPrefix), "delayed", "list", commandChannel, "--type", "order.unknown")
}

func (n *commandNode) listAllReminders(ctx context.Context) (commandCost, error) {
	return n.timeCommand(ctx, printsLines(n.size, orderIDPrefix), "delayed", "list", commandChannel, "-n", "0")
}
