package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/spec"
	"penstock/internal/spec/specfile"
)

// storedChannel is a channel of the cluster. Its spec is redacted.
type storedChannel struct {
	// A plan needs only the outline, so that a key of a later release in one channel does not affect the others.
	outline        spec.Channel
	spec           json.RawMessage
	index, version uint64
}

func (s *storedChannel) hasQueue(name string) bool {
	return slices.ContainsFunc(s.outline.Queues(), func(q *spec.Queue) bool { return q.Name == name })
}

// channelStep applies or deletes one channel.
type channelStep struct {
	name     string
	declared *spec.Channel  // nil if no file has the channel, so that it is to be deleted
	stored   *storedChannel // nil if the channel is new, or if the plan did not need the cluster's channels
	stated   specfile.Stated

	after []string // the channels whose steps must come first

	// redrivenFrom is set only for a deletion. It lists the undeclared channels that redrive to one of this channel's
	// queues.
	redrivenFrom []string
}

// planChannels returns the steps that make the cluster match the declared channels, in the order in which they must run.
// With prune, it also deletes the other channels within the scope, except for those created by an SQS CreateQueue call.
func planChannels(ctx context.Context, c *client.Client, declared []declaration, prune bool, within scope) ([]channelStep, error) {
	var stored []storedChannel
	mayDepend := len(declared) > 1 && slices.ContainsFunc(declared, func(d declaration) bool { return d.HasQueue() })
	if prune || mayDepend {
		var list []apitype.Channel
		err := retryTemporary(ctx, func() (err error) {
			list, err = c.LatestChannels(ctx)
			return err
		})
		if err != nil {
			return nil, fmt.Errorf("list the channels: %w", err)
		}

		for _, ch := range list {
			outline, err := spec.ParseOutline(ch.Spec)
			if err != nil {
				return nil, fmt.Errorf("channel %q of the cluster: %w", ch.Name, err)
			}
			stored = append(stored, storedChannel{outline: outline, spec: ch.Spec, index: ch.Index, version: ch.Version})
		}
	}
	return orderSteps(stepsOf(declared, stored, prune, within)), nil
}

// stepsOf returns the steps in the order of the files, and then the deletions.
func stepsOf(declared []declaration, stored []storedChannel, prune bool, within scope) (steps []channelStep) {
	stepOf := map[string]int{}
	for i := range declared {
		stepOf[declared[i].Name] = i
		steps = append(steps, channelStep{name: declared[i].Name, declared: &declared[i].Channel, stated: declared[i].stated})
	}

	for i := range stored {
		s := &stored[i]
		if at, ok := stepOf[s.outline.Name]; ok {
			steps[at].stored = s
		} else if prune && within.contains(s.outline.Name) && !s.outline.MadeByCreateQueue() {
			steps = append(steps, channelStep{name: s.outline.Name, stored: s})
		}
	}

	markRedrives(steps, stored)
	return steps
}

// orderSteps sorts the steps so that each follows its dependencies. A channel depends on the current owner of any queue
// name that it takes over, and on the channels that declare its redrive targets. A redrive target is deleted after its
// sources. In a cycle, the dependency that closes the cycle does not affect the order.
func orderSteps(steps []channelStep) (ordered []channelStep) {
	// The first two maps are keyed by queue and the third by channel. The values are indexes into steps.
	currentOwner := map[string]int{}
	futureOwner := map[string]int{}
	stepOf := map[string]int{}
	for i, step := range steps {
		stepOf[step.name] = i
		if step.stored != nil {
			for _, q := range step.stored.outline.Queues() {
				currentOwner[q.Name] = i
			}
		}
		for _, q := range step.declaredQueues() {
			futureOwner[q.Name] = i
		}
	}

	visited := make([]bool, len(steps))
	var visit func(int)
	visit = func(i int) {
		if visited[i] {
			return
		}
		visited[i] = true

		step := steps[i]
		follow := func(owners map[string]int, name string) {
			if owner, ok := owners[name]; ok && owner != i {
				step.after = append(step.after, steps[owner].name)
				visit(owner)
			}
		}

		for _, q := range step.declaredQueues() {
			follow(currentOwner, q.Name)
			follow(futureOwner, q.Redrive)
		}
		for _, source := range step.redrivenFrom {
			follow(stepOf, source)
		}

		ordered = append(ordered, step)
	}

	for i := range steps {
		visit(i)
	}
	return ordered
}

// storedSpec returns the channel's whole spec in the cluster, or nil if the step has none. It fails for a key that this
// version does not know, because a comparison would overlook it.
func (s channelStep) storedSpec() (*spec.Channel, error) {
	if s.stored == nil {
		return nil, nil
	}

	parsed, err := spec.ParseJSON(s.stored.spec)
	if err != nil {
		return nil, fmt.Errorf("read its spec in the cluster, which may be newer than this command: %w", err)
	}
	return &parsed, nil
}

func (s channelStep) declaredQueues() []*spec.Queue {
	if s.declared == nil {
		return nil
	}
	return s.declared.Queues()
}

// checkDeletions rejects a plan whose deletions suggest that files are missing.
func checkDeletions(steps []channelStep) error {
	deletions, known := 0, 0
	deletedWith := map[string]string{} // maps a queue to the deleted channel that owns it
	for _, step := range steps {
		switch {
		case step.declared == nil:
			deletions++
			for _, q := range step.stored.outline.Queues() {
				deletedWith[q.Name] = step.name
			}
		case step.stored != nil:
			known++
		}
	}
	if deletions > 0 && known == 0 {
		return errors.New("--prune would delete all channels within the scope, because the files have none of them; " +
			"check -f, --scope and --addr")
	}

	// A queue that another channel declares is moved rather than deleted.
	for _, step := range steps {
		for _, q := range step.declaredQueues() {
			delete(deletedWith, q.Name)
		}
	}

	var errs []error
	for _, step := range steps {
		for _, q := range step.declaredQueues() {
			if channel, ok := deletedWith[q.Redrive]; ok {
				errs = append(errs, fmt.Errorf("--prune would delete channel %q, but the queue %s has a redrive to its queue %s; "+
					"declare that channel, or remove the redrive", channel, q.Name, q.Redrive))
			}
		}
	}
	return errors.Join(errs...)
}
