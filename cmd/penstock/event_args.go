package main

import (
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/client/apitype"
)

// eventRef is an id from the command line. A producer can give an event any id, including one that looks like a channel or
// like one of Penstock's own ids, so only its place on the command line decides what it means.
type eventRef struct {
	id   string
	kind idKind
}

// idKind says who has chosen an id.
type idKind int

const (
	producerID idKind = iota
	assignedID        // Penstock has assigned it.
	anyID             // This is only for commands that change nothing.
)

// matches reports whether the reference means e, which a node has found under any kind of id.
func (r eventRef) matches(e apitype.ExplainedEvent) bool {
	isPosition := e.Position.String() == r.id
	switch r.kind {
	case producerID:
		// For an event that has left the log, the node only repeats the id that it was asked for.
		return e.ID == r.id && (e.Readable || !isPosition)
	case assignedID:
		return isPosition || e.WebhookID == r.id || e.ID != r.id
	}
	return true
}

// among returns the events that the reference means.
func (r eventRef) among(events []apitype.ExplainedEvent) []apitype.ExplainedEvent {
	return slices.DeleteFunc(slices.Clone(events), func(e apitype.ExplainedEvent) bool { return !r.matches(e) })
}

func (r eventRef) isLetterID() bool { return r.kind == assignedID && letterIDForm.MatchString(r.id) }

func (r eventRef) notFound() error {
	switch r.kind {
	case producerID:
		return fmt.Errorf("found no event with the producer's id %q (pass an id that Penstock assigned with --id)", r.id)
	case assignedID:
		return fmt.Errorf("found no event for --id %q (pass a producer's id after its channel, without the flag)", r.id)
	}
	return fmt.Errorf("found no event %q", r.id)
}

// withIDFlag adds --id to a command that calls eventArguments.
func (a *app) withIDFlag(c *cobra.Command) *cobra.Command {
	c.Flags().StringSliceVar(&a.assignedIDs, "id", nil, "instead of EVENT, an `ID` from Penstock: one from a list, a position, a webhook-id or an SQS message id")
	return c
}

// eventArguments reads CHANNEL[/EMITTER] [EVENT...] and --id, which makes the channel optional. No events mean the whole
// target. hasSelectors reports whether flags select events, in which case ids are an error.
func (a *app) eventArguments(cmd *cobra.Command, list []string, hasSelectors bool) (target, []eventRef, error) {
	if len(list)+len(a.assignedIDs) == 0 {
		return target{}, nil, usageError{fmt.Errorf("got 0 arguments; usage: %s", cmd.UseLine())}
	}
	t, err := optionalTarget(list)
	if err != nil {
		return t, nil, err
	}

	var events []eventRef
	for _, id := range list[min(1, len(list)):] {
		events = append(events, eventRef{id: id, kind: producerID})
	}
	for _, id := range a.assignedIDs {
		events = append(events, eventRef{id: id, kind: assignedID})
	}

	// An unset variable in a script must not select the whole target.
	expectsEvents := cmd.Flags().Changed("id") || cmd.ArgsLenAtDash() >= 0
	hasEmptyID := slices.ContainsFunc(events, func(r eventRef) bool { return r.id == "" })
	if hasEmptyID || (expectsEvents && len(events) == 0) {
		return t, nil, usageError{errors.New("the event's id is empty")}
	}
	if hasSelectors && len(events) > 0 {
		return t, nil, usageError{errors.New("event ids cannot be combined with flags that apply to a whole channel or emitter, such as --type or --to")}
	}
	return t, events, nil
}

// withEvents connects for a command that works on the given events, or on its whole target if there are none.
func (a *app) withEvents(cmd *cobra.Command, list []string, hasSelectors bool, do func(eventFinder, []eventRef) error) error {
	t, events, err := a.eventArguments(cmd, list, hasSelectors)
	if err != nil {
		return err
	}

	err = a.withClient(func(c *client.Client) error {
		return do(eventFinder{app: a, client: c, within: t, many: newLookup(events)}, events)
	})
	if isProblem(err, apitype.KindNoSuchChannel) {
		return fmt.Errorf("%w; to name an event, pass CHANNEL EVENT, or --id with an ID from a list", err)
	}
	return err
}

// withEvent is withEvents for a command that works on exactly one event.
func (a *app) withEvent(cmd *cobra.Command, list []string, do func(eventFinder, eventRef) error) error {
	return a.withEvents(cmd, list, false, func(f eventFinder, events []eventRef) error {
		if len(events) != 1 {
			return usageError{fmt.Errorf("want one event; usage: %s", cmd.UseLine())}
		}
		return do(f, events[0])
	})
}
