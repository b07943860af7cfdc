package main

import (
	"context"
	"fmt"
	"slices"

	"penstock/client"
	"penstock/client/apitype"
)

// pruning decides which undeclared channels are still needed. The command has to check this itself, because the state
// machine protects only a channel's own events, and not the jobs and queues that rely on the channel.
type pruning struct {
	jobs     []apitype.Job   // the unfinished jobs, or none with --discard
	deleting map[string]bool // the channels that have been or will be deleted
}

func newPruning(ctx context.Context, c *client.Client, steps []channelStep, o client.PutOptions) (*pruning, error) {
	p := &pruning{deleting: map[string]bool{}}
	for _, step := range steps {
		if step.declared == nil {
			p.deleting[step.name] = true
		}
	}

	if len(p.deleting) == 0 || o.Discard {
		return p, nil
	}

	err := retryTemporary(ctx, func() (err error) {
		p.jobs, err = c.Jobs(ctx)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("list the jobs: %w", err)
	}
	p.jobs = slices.DeleteFunc(p.jobs, func(j apitype.Job) bool { return j.EndedAt != "" })
	return p, nil
}

// keep notes that a channel stays, so that its redrive targets stay too.
func (p *pruning) keep(channel string) { delete(p.deleting, channel) }

// checkDeletable returns the reason why the step's channel cannot be deleted, or nil. It must be called in the order of the
// steps.
func (p *pruning) checkDeletable(step channelStep) error {
	for _, source := range step.redrivenFrom {
		if !p.deleting[source] {
			return fmt.Errorf("channel %q stays, and has a redrive to it", source)
		}
	}

	for _, j := range p.jobs {
		isDestination := j.Kind == apitype.JobMove && step.stored.hasQueue(j.To)
		if j.Channel == step.name || isDestination {
			return fmt.Errorf("job %s is %s (--discard does not wait for it)", j.ID, j.State)
		}
	}
	return nil
}

// markRedrives records in each deletion which channels have a redrive to one of its queues (redrivenFrom). The plan deletes
// those channels first, and keeps the target if one of them stays, so that pruning leaves no redrive without its queue.
func markRedrives(steps []channelStep, stored []storedChannel) {
	// Find the channels that the files declare, and for each queue of the other steps, the deletion that would remove it.
	declared := map[string]bool{}
	deletedWith := map[string]*channelStep{}
	for i, step := range steps {
		if step.declared != nil {
			declared[step.name] = true
			continue
		}
		for _, q := range step.stored.outline.Queues() {
			deletedWith[q.Name] = &steps[i]
		}
	}

	// A queue name that a declared channel takes over will still exist afterwards, so redrives to it are no obstacle.
	for _, step := range steps {
		for _, q := range step.declaredQueues() {
			delete(deletedWith, q.Name)
		}
	}

	// Find the stored redrives to the remaining queues. Those of a declared channel don't count, because its file is about
	// to replace the stored spec.
	for _, source := range stored {
		for _, q := range source.outline.Queues() {
			if target := deletedWith[q.Redrive]; target != nil && !declared[source.outline.Name] {
				target.redrivenFrom = append(target.redrivenFrom, source.outline.Name)
			}
		}
	}
}
