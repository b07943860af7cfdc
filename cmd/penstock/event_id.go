package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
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
func (f eventFinder) events(ctx context.Context, id string) ([]apitype.ExplainedEvent, error) {
	bar := f.app.progress()
	defer bar.end()

	options := client.ExplainOptions{Channel: f.within.channel}
	for {
		found, err := f.client.Explain(ctx, id, options)
		problem, failed := client.AsProblem(err)
		canContinue := failed && problem.SearchedBackTo != "" && problem.SearchedBackTo != options.Until
		if canContinue {
			options.Until = problem.SearchedBackTo
			bar.show(0, 0, "searched back to "+toSeconds(options.Until))
			continue
		}

		if failed && problem.Status == http.StatusNotFound && f.within.channel == "" {
			return nil, fmt.Errorf("found no channel or event named %q: %w", id, err)
		}
		if found.Incomplete {
			f.app.warnAbout(id, []string{"only part of the log was searched, so older events may have the same id"})
		}
		return found.Events, err
	}
}

// uniqueDeliveryID finds the single delivery of the event for which idOf returns an id, and returns that id. It fails if
// there is none or more than one. wanted describes such a delivery in the error message.
func (f eventFinder) uniqueDeliveryID(ctx context.Context, id, wanted string, idOf func(apitype.ExplainedEvent, apitype.Delivery) string) (string, error) {
	events, err := f.events(ctx, id)
	if err != nil {
		return "", err
	}

	events = preferProducerID(events, id)

	var match string
	var candidates, others []string
	for _, e := range events {
		for _, d := range e.Deliveries {
			if !f.within.includes(e.Channel, d.Emitter) {
				continue
			}

			state := d.State + " at " + e.Channel + "/" + d.Emitter
			if idOf(e, d) == "" {
				others = append(others, state)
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
		return "", ambiguousEvent(id, candidates)
	}

	if err := f.within.check(ctx, f.client); err != nil {
		return "", err
	}
	return "", fmt.Errorf("event %q is not %s; it is %s", id, wanted, cmp.Or(strings.Join(others, ", "), "in a channel without emitters"))
}

// position returns the log position of the only event with this id.
func (f eventFinder) position(ctx context.Context, id string) (apitype.Position, error) {
	events, err := f.events(ctx, id)
	if err != nil {
		return apitype.Position{}, err
	}

	events = preferProducerID(events, id)
	if len(events) == 1 {
		return events[0].Position, nil
	}

	candidates := mapSlice(events, func(e apitype.ExplainedEvent) string { return e.Position.String() + "  " + eventOrigin(e) })
	return apitype.Position{}, ambiguousEvent(id, candidates)
}

// preferProducerID drops the events that match only in another way, such as by position, if a producer has used the id.
// Otherwise a repeated command could hit a different event once the intended one is resolved.
func preferProducerID(events []apitype.ExplainedEvent, id string) []apitype.ExplainedEvent {
	exact := slices.DeleteFunc(slices.Clone(events), func(e apitype.ExplainedEvent) bool { return e.ID != id })
	if len(exact) == 0 {
		return events
	}
	return exact
}

func eventOrigin(e apitype.ExplainedEvent) string {
	return fmt.Sprintf("from source %q, accepted at %s", e.Source, toSeconds(e.AcceptedAt))
}

func ambiguousEvent(id string, candidates []string) error {
	return fmt.Errorf("event %q is ambiguous; use one of these instead:\n  %s", id, strings.Join(candidates, "\n  "))
}

// delayedID returns the id of the event's delayed delivery. An id that already has that form is returned as is.
func (f eventFinder) delayedID(ctx context.Context, id string) (string, error) {
	if !delayedIDForm.MatchString(id) {
		return f.uniqueDeliveryID(ctx, id, "delayed", func(_ apitype.ExplainedEvent, d apitype.Delivery) string { return d.DelayedID })
	}
	if f.within.channel != "" {
		return "", usageError{fmt.Errorf("the id %s already identifies its emitter, so leave out %s", id, f.within)}
	}
	return id, nil
}

// letterID returns the id of the event's dead letter. The id of an existing dead letter is returned as is.
func (f eventFinder) letterID(ctx context.Context, id string) (string, error) {
	// A producer's id can have the same form as a dead letter's, so only the node can tell them apart.
	if letterIDForm.MatchString(id) {
		letter, err := f.letter(ctx, id)
		if err == nil && !f.within.includes(letter.Channel, letter.Emitter) {
			return "", fmt.Errorf("dead letter %s belongs to %s/%s, not to %s", id, letter.Channel, letter.Emitter, f.within)
		}
		if problem, ok := client.AsProblem(err); !ok || problem.Status != http.StatusNotFound {
			return id, err
		}
	}

	return f.uniqueDeliveryID(ctx, id, "dead, poison, parked or retrying", func(_ apitype.ExplainedEvent, d apitype.Delivery) string {
		return d.DeadLetterID
	})
}

// letterIDToDiscard is letterID, but does not let the id of one event discard a whole parked batch.
func (f eventFinder) letterIDToDiscard(ctx context.Context, id string) (string, error) {
	letterID, err := f.letterID(ctx, id)
	if err != nil || letterID == id {
		return letterID, err
	}

	letter, err := f.letter(ctx, letterID)
	if err == nil && letter.Events > 1 {
		return "", fmt.Errorf("event %q is in a batch of %d events; to discard all of them, use the id %s", id, letter.Events, letterID)
	}
	return letterID, err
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
func findAll(ctx context.Context, ids []string, find func(context.Context, string) (string, error)) ([]string, error) {
	var all []string
	for _, id := range ids {
		found, err := find(ctx, id)
		if err != nil {
			return nil, err
		}
		if !slices.Contains(all, found) {
			all = append(all, found)
		}
	}
	return all, nil
}

// withEvent connects for a command with the arguments [CHANNEL[/EMITTER]] EVENT.
func (a *app) withEvent(list []string, do func(f eventFinder, id string) error) error {
	last := len(list) - 1
	within, err := optionalTarget(list[:last])
	if err != nil {
		return err
	}
	return a.withClient(func(c *client.Client) error { return do(eventFinder{a, c, within}, list[last]) })
}
