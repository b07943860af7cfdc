package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"

	"penstock/internal/tool/load"
)

// The input consists of orders. One in refundOneIn is a refund, which is what the commands select: only refunds have
// refundType, refundQuantity and refundCustomer.
const (
	refundOneIn    = 1000
	refundType     = "order.refunded"
	refundQuantity = 7
	refundCustomer = "c0"

	// orderIDPrefix begins each id that the producer gives. Nothing else in a command's output contains it.
	orderIDPrefix = "ev-"

	// orderDataMark is a field's name, so it shows that a line has an order's data.
	orderDataMark = "remind_after"

	// orderFieldBytes is about the size of the fields that are added to a payload.
	orderFieldBytes = 80

	// longestReminder is in seconds.
	longestReminder = 100_000
)

// The files in which the orders can be written.
const (
	plainOrdersFile      = "plain.ndjson"
	cloudEventOrdersFile = "cloudevents.ndjson"
)

// customerAsKey is the setting of a channel whose order key is the customer.
const customerAsKey = `"key_from":["/customer"],`

func orderID(i int) string { return fmt.Sprint(orderIDPrefix, i) }

// refunds returns the number of refunds in the input. The first order is one.
func (n *commandNode) refunds() int { return (n.size + refundOneIn - 1) / refundOneIn }

// writeOrders writes orders of about 1 KiB to plainOrdersFile or cloudEventOrdersFile. Their data is the same in both.
func (n *commandNode) writeOrders(name string, count int) error {
	file, err := os.Create(n.path(name))
	if err != nil {
		return err
	}

	details := load.Payloads(load.Config{Payload: load.JSON, Size: eventBytes - orderFieldBytes, Batch: jsonBatches.batch, Seed: payloadSeed})
	random := rand.New(rand.NewPCG(payloadSeed, 0))
	lines := bufio.NewWriter(file)
	for i := range count {
		eventType, quantity := "order.placed", 1+random.IntN(refundQuantity-1)
		if i%refundOneIn == 0 {
			eventType, quantity = refundType, refundQuantity
		}

		line := fmt.Sprintf(`{"order":%d,"customer":"c%d","quantity":%d,"remind_after":%d,"details":%s}`,
			i, i%refundOneIn, quantity, random.IntN(longestReminder), details[i%len(details)])
		if name == cloudEventOrdersFile {
			line = fmt.Sprintf(`{"specversion":"1.0","id":%q,"source":"/shop","type":%q,"data":%s}`, orderID(i), eventType, line)
		}
		fmt.Fprintln(lines, line)
	}

	// Sync, so that the kernel doesn't write the file during a measurement.
	return errors.Join(lines.Flush(), file.Sync(), file.Close())
}

// sendFile times "penstock send", which must get count events accepted.
func (n *commandNode) sendFile(ctx context.Context, channel, file string, count int, flags ...string) (commandCost, error) {
	args := append([]string{"send", channel, n.path(file), "-o", "json"}, flags...)
	return n.timeCommand(ctx, printsCounts(map[string]int{"accepted": count, "poisoned": 0}), args...)
}

// importOrders pauses the given emitters, and fills commandChannel with the input as CloudEvents.
func (n *commandNode) importOrders(ctx context.Context, paused ...string) error {
	for _, emitter := range paused {
		if err := n.api.PauseEmitter(ctx, commandChannel, emitter, "bench"); err != nil {
			return err
		}
	}

	if err := n.writeOrders(cloudEventOrdersFile, n.size); err != nil {
		return err
	}
	_, err := n.sendFile(ctx, commandChannel, cloudEventOrdersFile, n.size)
	return err
}
