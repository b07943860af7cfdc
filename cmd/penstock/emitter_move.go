package main

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/spec"
)

func (a *app) emitterMoveCommand() *cobra.Command {
	var req apitype.MoveRequest
	var wait bool

	c := a.singleEmitterCommand("move", "Move a queue's waiting events back to their source queues, or to another queue",
		`Move each waiting event back to the queue that it came from, or to the queue given by --to. Leased and delayed
events stay, as do events that arrive later. The move runs as a job, which you can follow with "job show".`,
		func(ctx context.Context, c *client.Client, channel, name string) (err error) {
			req.To, err = queueName(ctx, c, req.To)
			if err != nil {
				return err
			}

			if err := a.confirmMove(ctx, c, target{channel, name}); err != nil {
				return err
			}

			j, err := c.MoveQueue(ctx, channel, name, req)
			if err != nil {
				return err
			}
			a.notef("follow the job with: penstock job show %s", sanitize(j.ID))

			if !wait {
				return a.printJob(j)
			}

			j, err = a.awaitJob(ctx, c, j.ID)
			if err != nil {
				return err
			}
			return cmp.Or(a.printJob(j), jobError(j))
		})

	c.Flags().StringVar(&req.To, "to", "", "move all events to this queue, given as `CHANNEL/EMITTER` or by its SQS name")
	c.Flags().StringVar(&req.Rate, "rate", "", "maximum rate, such as 100/s")
	c.Flags().StringVar(&req.Reason, "reason", "", "reason to record in the audit trail")
	c.Flags().BoolVar(&wait, "wait", false, waitUsage)
	return a.withYesFlag(c)
}

// queueName translates CHANNEL/EMITTER into the queue's SQS name. It returns an SQS name unchanged.
func queueName(ctx context.Context, c *client.Client, arg string) (string, error) {
	if !strings.Contains(arg, "/") {
		return arg, nil
	}

	t, err := parseEmitter(arg)
	if err != nil {
		return "", err
	}

	e, err := c.Emitter(ctx, t.channel, t.emitter)
	if err != nil {
		return "", err
	}
	if e.Kind != spec.KindQueue {
		return "", fmt.Errorf("%s is not a queue", t)
	}
	return e.Destination, nil
}

// confirmMove asks before a move of a queue's pending events. It asks even if the queue is empty, because the move
// also covers the events that arrive before it starts.
func (a *app) confirmMove(ctx context.Context, c *client.Client, t target) error {
	e, err := c.Emitter(ctx, t.channel, t.emitter)
	if err != nil {
		return err
	}
	if e.Kind != spec.KindQueue {
		return fmt.Errorf("%s is not a queue", t)
	}
	return a.confirmCounts(ctx, c, "move up to", map[string]uint64{t.String(): e.Ledger.Pending})
}
