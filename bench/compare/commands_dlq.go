package main

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"penstock/client"
	scripted "penstock/internal/testkit/destination"
)

// The emitters of deadLetterCommands.
const (
	liveEmitter     = "live"     // is paused until its delivery is measured
	rejectedEmitter = "rejected" // has only dead letters
)

const (
	// eventsPerDeadLetter makes this input smaller than the others, because dead letters take much longer to create.
	eventsPerDeadLetter = 6

	// mostReplayed is the number of dead letters in one replay, unless the input is too small for two such replays.
	mostReplayed = 1000

	// rejection is the body of the destination's responses.
	rejection = "unknown customer"
)

// deadLetterCommands read and replay dead letters. The replays come last, because they remove some.
var deadLetterCommands = commandGroup{
	size:    func(events int) int { return events / eventsPerDeadLetter },
	prepare: (*commandNode).prepareDeadLetters,
	rows: []commandRow{
		{"`dlq export`", (*commandNode).exportDeadLetters, jqBaseline},
		{"`dlq list -o csv`", (*commandNode).listDeadLettersAsCSV, jqBaseline},
		{"`dlq list --event-key`", (*commandNode).listDeadLettersOfKey, jqBaseline},
		{"`dlq replay` by `--id`", (*commandNode).replayByLetterIDs, liveBaseline},
		{"`dlq replay` by the producer's ids", (*commandNode).replayByProducerIDs, liveBaseline},
	},
}

var (
	jqBaseline   = &commandBaseline{"jq", (*commandNode).parseOrders}
	liveBaseline = &commandBaseline{"live delivery", (*commandNode).deliverLive}
)

func (n *commandNode) prepareDeadLetters(ctx context.Context) error {
	if err := n.declare(ctx, commandChannel, customerAsKey, n.webhook(liveEmitter, ""), n.webhook(rejectedEmitter, "")); err != nil {
		return err
	}
	if err := n.importOrders(ctx, liveEmitter, rejectedEmitter); err != nil {
		return err
	}
	time.Sleep(commandDedupWindow)

	n.hooks.Script(rejectedEmitter, scripted.Step{Status: http.StatusBadRequest, Body: rejection})
	counts, err := n.drain(ctx, rejectedEmitter)
	if err != nil {
		return err
	}
	return wantCount("dead letters", int(counts.Dead), n.size)
}

func (n *commandNode) parseOrders(ctx context.Context) (commandCost, error) {
	return n.timeProgram(ctx, nil, "jq", "-c", ".id", n.path(cloudEventOrdersFile))
}

func (n *commandNode) deliverLive(ctx context.Context) (commandCost, error) {
	if err := n.awaitIdle(ctx); err != nil {
		return commandCost{}, err
	}

	return n.costOf(func() error {
		counts, err := n.drain(ctx, liveEmitter)
		if err != nil {
			return err
		}
		return wantCount("delivered events", int(counts.Delivered), n.size)
	})
}

func (n *commandNode) exportDeadLetters(ctx context.Context) (commandCost, error) {
	return n.timeCommand(ctx, printsLines(n.size, orderDataMark), "dlq", "export", commandChannel)
}

func (n *commandNode) listDeadLettersAsCSV(ctx context.Context) (commandCost, error) {
	return n.timeCommand(ctx, printsLines(n.size, orderDataMark), "dlq", "list", commandChannel, "-o", "csv")
}

func (n *commandNode) listDeadLettersOfKey(ctx context.Context) (commandCost, error) {
	check := printsLines(n.refunds(), commandChannel+"/"+rejectedEmitter)
	return n.timeCommand(ctx, check, "dlq", "list", commandChannel, "--event-key", refundCustomer)
}

// spreadOrderIDs returns the ids for one replay, which are spread evenly over the input. The offsets 0 and 1 give
// ids that don't overlap.
func (n *commandNode) spreadOrderIDs(offset int) []string {
	ids := make([]string, min(mostReplayed, n.size/2))
	stride := n.size / len(ids)
	for i := range ids {
		ids[i] = orderID(i*stride + offset)
	}
	return ids
}

func (n *commandNode) replayByLetterIDs(ctx context.Context) (commandCost, error) {
	letters, err := n.api.DeadLetters(ctx, client.DeadLetterFilter{Channel: commandChannel, Events: true})
	if err != nil {
		return commandCost{}, err
	}
	letterOf := map[string]string{}
	for _, letter := range letters {
		letterOf[letter.EventID] = letter.ID
	}

	orders := n.spreadOrderIDs(0)
	var ids []string
	for _, order := range orders {
		ids = append(ids, letterOf[order])
	}
	return n.timeReplay(ctx, orders, "--id", strings.Join(ids, ","))
}

func (n *commandNode) replayByProducerIDs(ctx context.Context) (commandCost, error) {
	orders := n.spreadOrderIDs(1)
	return n.timeReplay(ctx, orders, append([]string{commandChannel + "/" + rejectedEmitter}, orders...)...)
}

// timeReplay repairs the destination and times "dlq replay", which must deliver exactly the given orders.
func (n *commandNode) timeReplay(ctx context.Context, orders []string, args ...string) (commandCost, error) {
	n.hooks.Script(rejectedEmitter)
	cost, err := n.timeCommand(ctx, printsLines(len(orders), `"status": "delivered"`), append([]string{"dlq", "replay", "-o", "json"}, args...)...)
	if err != nil {
		return commandCost{}, err
	}

	var received []string
	for _, request := range n.hooks.Received(rejectedEmitter) {
		received = append(received, request.ID)
	}
	slices.Sort(received)
	if !slices.Equal(received, slices.Sorted(slices.Values(orders))) {
		return commandCost{}, fmt.Errorf("the destination's %d requests are not those of the %d replayed events", len(received), len(orders))
	}

	cost.events = len(orders)
	return cost, nil
}
