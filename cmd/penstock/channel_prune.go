package main

import "fmt"

// pruning decides which undeclared channels are still needed. The command has to check this itself, because the
// cluster protects a channel's events and jobs, but not the queues that redrive to it.
type pruning struct {
	deleting map[string]bool // the channels that have been or will be deleted
}

func newPruning(steps []channelStep) *pruning {
	p := &pruning{deleting: map[string]bool{}}
	for _, step := range steps {
		if step.declared == nil {
			p.deleting[step.name] = true
		}
	}
	return p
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
