package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"regexp"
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
	many   *lookup // nil unless several events were named
}

// explainAnyAge explains an event however old it is. A node searches only part of the log per request, so this may take several.
func (a *app) explainAnyAge(ctx context.Context, c *client.Client, id string, o client.ExplainOptions) (apitype.Explained, error) {
	bar := a.progress()
	defer bar.end()

	for {
		found, err := c.Explain(ctx, id, o)
		problem, failed := client.AsProblem(err)
		if !failed || !searchFurther(&o.Until, problem.SearchedBackTo, bar) {
			return found, err
		}
	}
}

// searchFurther moves until to the time at which a search has stopped, and reports whether another one would get further.
func searchFurther(until *string, searchedBackTo string, bar *progress) bool {
	if searchedBackTo == "" || searchedBackTo == *until {
		return false
	}

	*until = searchedBackTo
	bar.show(0, 0, "searched back to "+toSeconds(searchedBackTo))
	return true
}

// events returns the events with this id.
func (f eventFinder) events(ctx context.Context, ref eventRef) ([]apitype.ExplainedEvent, error) {
	found, err := f.app.explainAnyAge(ctx, f.client, ref.id, client.ExplainOptions{Channel: f.within.channel})
	if isProblem(err, apitype.KindNotFound) {
		return nil, fmt.Errorf("%w: %w", ref.notFound(), err)
	}
	if err != nil {
		return nil, err
	}

	f.warnIfIncomplete(ref, found.Incomplete)
	events := ref.among(found.Events)
	if len(events) == 0 {
		return nil, ref.notFound()
	}
	return events, nil
}

func (f eventFinder) warnIfIncomplete(ref eventRef, incomplete bool) {
	if incomplete {
		f.app.warnAbout(ref.id, []string{"only part of the log was searched, so older events may have the same id"})
	}
}

// deliveryID returns the id by which an action takes a delivery, or "" if the action is not for such a delivery.
type deliveryID func(apitype.ExplainedEvent, apitype.Delivery) string

// uniqueDeliveryID finds the single delivery of the event for which idOf returns an id, and returns that id. It fails if
// there is none or more than one. wanted describes such a delivery in the error message.
func (f eventFinder) uniqueDeliveryID(ctx context.Context, ref eventRef, wanted string, idOf deliveryID) (string, error) {
	known, err := f.many.events(ctx, f, ref)
	if err != nil {
		return "", err
	}
	if match, candidates, _ := f.deliveriesOf(ref.among(known.Events), idOf); len(candidates) == 1 {
		f.warnIfIncomplete(ref, known.Incomplete)
		return match, nil
	}

	// Only a full explanation has what the errors need, such as the outcome of a finished delivery.
	events, err := f.events(ctx, ref)
	if err != nil {
		return "", err
	}

	match, candidates, others := f.deliveriesOf(events, idOf)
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

// deliveriesOf describes the deliveries within the target for which idOf returns an id, and the others. match is the last such id.
func (f eventFinder) deliveriesOf(events []apitype.ExplainedEvent, idOf deliveryID) (match string, candidates, others []string) {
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
	return match, candidates, others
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
	if ref.isLetterID() {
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

// letter says where a dead letter belongs, even if it is resolved.
func (f eventFinder) letter(ctx context.Context, id string) (apitype.LetterEmitter, error) {
	letter, known, err := f.many.letter(ctx, f, id)
	if known || err != nil {
		return letter, err
	}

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
	seen := map[string]bool{}
	for _, ref := range refs {
		found, err := find(ctx, ref)
		if err != nil {
			return nil, err
		}
		if !seen[found] {
			seen[found] = true
			all = append(all, found)
		}
	}
	return all, nil
}
