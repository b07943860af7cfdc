package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"penstock/event"
	"penstock/fsm"
	"penstock/internal/expr"
	"penstock/internal/spec"
	"penstock/node/ingest/intake"
)

func (a *app) channelTestCommand() *cobra.Command {
	var file string
	var from samples
	c := &cobra.Command{
		Use:   "test [CHANNEL] -f FILE [--events FILE]",
		Short: "Try a channel file on sample or recent events, without sending anything",
		Long: `Check events against a channel of a YAML file, and print the verdict of each emitter, and what its transform
builds. Nothing is sent or stored.

With --events, no cluster is needed. The file is read as "send" reads it, so it holds CloudEvents, arrays of
CloudEvents, or plain JSON. With --header, it is instead the body of one request, such as an inbound webhook.

Without --events, the command reads the channel's recent events, which requires the consumer role.

The exit code is 1 if an event is rejected, or is poison for any emitter. It is also 1 if a filter reads a field
that no event has, unless the emitter has accept_warnings: [no-match]. An unmatched "without" path is only a warning.

On a channel that parks, an event that is listed as poison for an emitter would be parked instead, with its batch.`,
		Args: args(cobra.MaximumNArgs(1)),
		RunE: func(cmd *cobra.Command, names []string) error {
			if file == "" {
				return usageError{errors.New("channel test: -f FILE is required")}
			}
			if err := from.validate(file); err != nil {
				return usageError{err}
			}

			ch, err := a.readChannel(file, names)
			if err != nil {
				return err
			}
			all, err := from.read(cmd.Context(), a, ch)
			if err != nil {
				return err
			}

			results, missing, err := tryChannel(cmd.Context(), ch, all)
			if err != nil {
				return err
			}
			for _, warning := range unusedPaths(ch, all, results) {
				a.notef("warning: %s", warning)
			}

			err = a.print(map[string]any{"channel": ch.Name, "events": results}, func(w io.Writer) { printTrial(w, results) })
			return cmp.Or(err, errors.Join(append(missing, trialError(results))...))
		},
	}

	c.Flags().StringVarP(&file, "file", "f", "", "YAML file that declares the channel")
	from.addFlags(c)
	a.variables.addFlags(c)
	return c
}

// readChannel returns the named channel of a file, or its only one.
func (a *app) readChannel(file string, names []string) (*spec.Channel, error) {
	channels, err := a.readChannels(file)
	if err != nil {
		return nil, err
	}
	if len(names) == 0 && len(channels) != 1 {
		return nil, usageError{fmt.Errorf("%s has %d channels; name one", file, len(channels))}
	}

	i := slices.IndexFunc(channels, func(c spec.Channel) bool { return len(names) == 0 || c.Name == names[0] })
	if i < 0 {
		return nil, fmt.Errorf("%s has no channel %q", file, names[0])
	}
	return &channels[i], nil
}

// trialJSON describes what would happen to one event.
type trialJSON struct {
	Event    string        `json:"event"` // its number in the file, or its position in the log
	ID       string        `json:"id,omitempty"`
	Type     string        `json:"type,omitempty"`
	Ingest   string        `json:"ingest"` // accepted, poison or rejected
	Reason   string        `json:"reason,omitempty"`
	Emitters []verdictJSON `json:"emitters"` // empty unless it is accepted
}

type verdictJSON struct {
	Emitter string `json:"emitter"`
	Verdict string `json:"verdict"` // match, filtered or poison
	Reason  string `json:"reason,omitempty"`

	// Output is set for a match of an emitter that has a transform, a path or headers from the event, fields, or a delay.
	Output *outputJSON `json:"output,omitempty"`
}

// outputJSON is what an emitter would send. The values of webhook.fields are never read.
type outputJSON struct {
	Data    json.RawMessage   `json:"data,omitempty"` // absent unless it is JSON
	Body    *string           `json:"body,omitempty"` // a form or a text that the transform has built
	Path    string            `json:"path,omitempty"`
	Headers map[string]string `json:"headers,omitempty"`
	DueAt   time.Time         `json:"due_at,omitzero"` // the result of deliver_at
	Delay   string            `json:"delay,omitempty"`
	Fields  []string          `json:"fields,omitempty"` // the pointers of webhook.fields
}

// tryTransform completes the verdict for an event that the emitter selects.
func (v *verdictJSON) tryTransform(e *spec.Emitter, transform *expr.Transform, in *expr.Input) {
	out, err := transform.Apply(in)
	if err != nil {
		v.Verdict = verdictNames[expr.Failed]
		v.Reason = "the transform fails: " + err.Error()
		return
	}

	var pointers []string
	if e.Webhook != nil {
		pointers = slices.Sorted(maps.Keys(e.Webhook.Fields))
	}
	if transform == nil && len(pointers) == 0 && e.Delay == 0 {
		return
	}

	v.Output = &outputJSON{Path: out.Path, Headers: out.Headers, Fields: pointers, DueAt: out.DeliverAt.UTC()}
	if e.Delay > 0 {
		v.Output.Delay = e.Delay.String()
	}
	if spec.EncodingOf(e.Transformation().ContentType) != spec.EncodingJSON {
		v.Output.Body = new(string(out.Event.Data))
	} else if json.Valid(out.Event.Data) {
		v.Output.Data = out.Event.Data
	}
}

// unusedPaths returns a warning for each path in a transform's "without" call that removes nothing from the events that the
// emitter would send.
func unusedPaths(ch *spec.Channel, all []sample, results []trialJSON) (warnings []string) {
	for i, e := range ch.Emitters {
		transform, err := expr.CompileValue(e.Transform, expr.AnyValue)
		if err != nil { // The emitter has no transform.
			continue
		}

		var sent []*expr.Input
		for n, t := range results {
			if len(t.Emitters) > 0 && t.Emitters[i].Output != nil {
				sent = append(sent, expr.NewInput(all[n].event))
			}
		}

		for _, path := range transform.UnusedPaths(sent) {
			warnings = append(warnings, fmt.Sprintf("emitter %s: without removes %q from no event; is the path misspelt?", e.Name, path))
		}
	}
	return warnings
}

var verdictNames = map[expr.Verdict]string{expr.Match: "match", expr.NoMatch: "filtered", expr.Failed: "poison"}

// tryChannel runs the samples through the same checks, filters and transforms as a node. missing has an error for each
// filter that reads a field which no event has.
func tryChannel(ctx context.Context, ch *spec.Channel, all []sample) (results []trialJSON, missing []error, err error) {
	filters := make([]*expr.Trial, len(ch.Emitters))
	transforms := make([]*expr.Transform, len(ch.Emitters))
	for i := range filters {
		transforms[i] = expr.NewTransform(ch.Emitters[i].Transformation())
		var err error
		if filters[i], err = expr.NewTrial(ch.Emitters[i].Selection()); err != nil {
			return nil, nil, fmt.Errorf("emitter %s: %w", ch.Emitters[i].Name, err)
		}
	}

	var checker intake.Checker
	results = []trialJSON{}
	for _, s := range all {
		t := trialJSON{Event: s.name, Emitters: []verdictJSON{}}
		var err error
		if t.Ingest, t.Reason, err = s.ingest(ctx, &checker, fsm.ChannelInfo{Spec: *ch}); err != nil {
			return nil, nil, fmt.Errorf("event %s: %w", s.name, err)
		}
		t.Type = s.event.Type
		if !s.event.ServerID {
			t.ID = s.event.ID
		}

		in := expr.NewInput(s.event).CommittedAt(time.Now().UnixNano())
		for i := 0; t.Ingest == "accepted" && i < len(filters); i++ {
			r := filters[i].Add(in)
			v := verdictJSON{Emitter: ch.Emitters[i].Name, Verdict: verdictNames[r.Verdict], Reason: r.Reason}
			if r.Verdict == expr.Match {
				v.tryTransform(&ch.Emitters[i], transforms[i], in)
			}
			t.Emitters = append(t.Emitters, v)
		}
		results = append(results, t)
	}

	for i, e := range ch.Emitters {
		if field := filters[i].MissingField(); field != "" && !e.Accepts(spec.WarningNoMatch) {
			missing = append(missing, fmt.Errorf("emitter %s: its filter reads %s, which no event has", e.Name, field))
		}
	}
	return results, missing, nil
}

// ingest gives the event its derived id and key, and returns what a node would do with it.
func (s *sample) ingest(ctx context.Context, checker *intake.Checker, ch fsm.ChannelInfo) (outcome, reason string, err error) {
	if s.rejection != nil {
		return "rejected", s.rejection.Error(), nil
	}

	checked, poison, err := checker.Check(ctx, ch, []event.Event{s.event}, s.policy)
	if v, ok := errors.AsType[*intake.Violation](err); ok {
		return "rejected", v.Field + ": " + v.Reason, nil
	}
	if err != nil {
		return "", "", err
	}
	if poison == nil {
		s.event = checked[0]
		return "accepted", "", nil
	}

	v, err := checker.Cause(ctx, ch, s.event)
	if v == nil {
		return "poison", "", err
	}
	return "poison", v.Field + ": " + v.Reason, nil
}

// trialError returns an error if any event would be rejected or poison.
func trialError(results []trialJSON) error {
	bad := 0
	for _, t := range results {
		if t.Ingest != "accepted" || slices.ContainsFunc(t.Emitters, func(v verdictJSON) bool { return v.Verdict == "poison" }) {
			bad++
		}
	}

	if bad > 0 {
		return fmt.Errorf("%d of %d events would be poison or rejected", bad, len(results))
	}
	return nil
}

func printTrial(w io.Writer, results []trialJSON) {
	row(w, "EVENT", "ID", "TYPE", "EMITTER", "VERDICT", "REASON")
	for _, t := range results {
		if len(t.Emitters) == 0 {
			row(w, t.Event, t.ID, t.Type, "(all)", t.Ingest, t.Reason)
		}
		for _, v := range t.Emitters {
			row(w, t.Event, t.ID, t.Type, v.Emitter, v.Verdict, v.Reason)
		}
	}

	for _, t := range results {
		for _, v := range t.Emitters {
			if v.Output != nil {
				fmt.Fprintf(w, "\nFor event %s, %s sends:\n", t.Event, v.Emitter)
				v.Output.print(w)
			}
		}
	}
}

func (o *outputJSON) print(w io.Writer) {
	line := func(label, text string) { fmt.Fprintf(w, "  %s%s\n", label, sanitize(text)) }

	if !o.DueAt.IsZero() {
		line("due: ", o.DueAt.Format(time.RFC3339Nano))
	}
	if o.Delay != "" {
		line("due: ", o.Delay+" after the commit")
	}
	if o.Path != "" {
		line("path: ", o.Path)
	}
	for _, name := range slices.Sorted(maps.Keys(o.Headers)) {
		line(name+": ", o.Headers[name])
	}

	if o.Body != nil {
		line("", *o.Body)
	} else {
		line("", cmp.Or(string(o.Data), "(the event's data, which is not JSON)"))
	}
	for _, pointer := range o.Fields {
		line("and the value of webhook.fields at ", pointer)
	}
}
