package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"penstock/client"
	"penstock/client/apitype"
)

// These are the forms of the ids that Penstock gives to one event at one emitter.
var (
	letterIDForm  = regexp.MustCompile(`^[0-9a-f]{32}$`)
	delayedIDForm = regexp.MustCompile(`^delayed-\d+-\d+-\d+$`)
)

// eventFinder translates the id that a user knows, usually the producer's, into the id that an action needs.
type eventFinder struct {
	app    *app
	client *client.Client
	within target
}

// events returns the events with this id. A node searches only part of the log per request, so this may take several.
func (f eventFinder) events(ctx context.Context, ref eventRef) ([]apitype.ExplainedEvent, error) {
	bar := f.app.progress()
	defer bar.end()

	options := client.ExplainOptions{Channel: f.within.channel}
	for {
		found, err := f.client.Explain(ctx, ref.id, options)
		problem, failed := client.AsProblem(err)
		canContinue := failed && problem.SearchedBackTo != "" && problem.SearchedBackTo != options.Until
		if canContinue {
			options.Until = problem.SearchedBackTo
			bar.show(0, 0, "searched back to "+toSeconds(options.Until))
			continue
		}

		if failed && problem.Kind() == apitype.KindNotFound {
			return nil, fmt.Errorf("%w: %w", ref.notFound(), err)
		}
		if err != nil {
			return nil, err
		}

		if found.Incomplete {
			f.app.warnAbout(ref.id, []string{"only part of the log was searched, so older events may have the same id"})
		}
		events := slices.DeleteFunc(found.Events, func(e apitype.ExplainedEvent) bool { return !ref.matches(e) })
		if len(events) == 0 {
			return nil, ref.notFound()
		}
		return events, nil
	}
}

// uniqueDeliveryID finds the single delivery of the event for which idOf returns an id, and returns that id. It fails if
// there is none or more than one. wanted describes such a delivery in the error message.
func (f eventFinder) uniqueDeliveryID(ctx context.Context, ref eventRef, wanted string, idOf func(apitype.ExplainedEvent, apitype.Delivery) string) (string, error) {
	events, err := f.events(ctx, ref)
	if err != nil {
		return "", err
	}

	var match string
	var candidates, others []string
	for _, e := range events {
		for _, d := range e.Deliveries {
			if !f.within.includes(e.Channel, d.Emitter) {
				continue
			}

			state := d.State + " at " + e.Channel + "/" + d.Emitter
			if idOf(e, d) == "" {
				others = append(others, state+whyPending(d))
				continue
			}
			match = idOf(e, d)
			candidates = append(candidates, match+"  "+state+", "+eventOrigin(e))
		}
	}

	if len(candidates) == 1 {
		return match, nil
	}
	if len(candidates) > 1 {
		return "", ambiguousEvent(ref.id, candidates)
	}

	if err := f.within.check(ctx, f.client); err != nil {
		return "", err
	}
	return "", fmt.Errorf("event %q is not %s; it is %s", ref.id, wanted, cmp.Or(strings.Join(others, ", "), "in a channel without emitters"))
}

// whyPending returns a remark on what a pending delivery waits for, or "". An event that still waits for its filter doesn't
// count as delayed yet, which would puzzle an operator who only read "pending".
func whyPending(d apitype.Delivery) string {
	if d.State != "pending" || d.Next == "" {
		return ""
	}
	return " (" + d.Next + ")"
}

// position returns the log position of the only event with this id.
func (f eventFinder) position(ctx context.Context, ref eventRef) (apitype.Position, error) {
	events, err := f.events(ctx, ref)
	if err != nil {
		return apitype.Position{}, err
	}

	if len(events) == 1 {
		return events[0].Position, nil
	}

	candidates := mapSlice(events, func(e apitype.ExplainedEvent) string { return e.Position.String() + "  " + eventOrigin(e) })
	return apitype.Position{}, ambiguousEvent(ref.id, candidates)
}

func eventOrigin(e apitype.ExplainedEvent) string {
	return fmt.Sprintf("from source %q, accepted at %s", e.Source, toSeconds(e.AcceptedAt))
}

func ambiguousEvent(id string, candidates []string) error {
	return fmt.Errorf("event %q is ambiguous; use one of these with --id:\n  %s", id, strings.Join(candidates, "\n  "))
}

// delayedID returns the id of the event's delayed delivery.
func (f eventFinder) delayedID(ctx context.Context, ref eventRef) (string, error) {
	if ref.kind != assignedID || !delayedIDForm.MatchString(ref.id) {
		return f.uniqueDeliveryID(ctx, ref, "delayed", func(_ apitype.ExplainedEvent, d apitype.Delivery) string { return d.DelayedID })
	}
	if f.within.channel != "" {
		return "", usageError{fmt.Errorf("the id %s already identifies its emitter, so leave out %s", ref.id, f.within)}
	}
	return ref.id, nil
}

// letterID returns the id of the event's dead letter.
func (f eventFinder) letterID(ctx context.Context, ref eventRef) (string, error) {
	if ref.kind == assignedID && letterIDForm.MatchString(ref.id) {
		letter, err := f.letter(ctx, ref.id)
		if err == nil && !f.within.includes(letter.Channel, letter.Emitter) {
			return "", fmt.Errorf("dead letter %s belongs to %s/%s, not to %s", ref.id, letter.Channel, letter.Emitter, f.within)
		}
		return ref.id, err
	}

	return f.uniqueDeliveryID(ctx, ref, "dead, poison, parked or retrying", func(_ apitype.ExplainedEvent, d apitype.Delivery) string {
		return d.DeadLetterID
	})
}

func (f eventFinder) letter(ctx context.Context, id string) (letter apitype.DeadLetter, err error) {
	raw, err := f.client.DeadLetter(ctx, id)
	if err != nil {
		return letter, err
	}
	err = json.Unmarshal(raw, &letter)
	return letter, err
}

// findAll translates all ids up front, so that a command with a mistyped one changes nothing.
func findAll(ctx context.Context, refs []eventRef, find func(context.Context, eventRef) (string, error)) ([]string, error) {
	var all []string
	for _, ref := range refs {
		found, err := find(ctx, ref)
		if err != nil {
			return nil, err
		}
		if !slices.Contains(all, found) {
			all = append(all, found)
		}
	}
	return all, nil
}
