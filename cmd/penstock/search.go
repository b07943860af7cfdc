package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/humanize"
	"penstock/internal/moment"
)

// errNoMatch sets the exit code of a search that completed without a match. The message has already been printed.
var errNoMatch = fmt.Errorf("%w", errReported)

var errChannelNeeded = errors.New("pass a channel as the first argument, because your roles do not allow listing the channels")

// searchPageEvents limits the number of events in one response.
const searchPageEvents = 100

func (a *app) searchCommand() *cobra.Command {
	var o client.SearchOptions
	var limit int
	c := &cobra.Command{
		Use:         "search [CHANNEL[/EMITTER]] [SEARCH...]",
		Short:       "Find events, newest first, with their delivery state at each emitter",
		Annotations: csvAnnotation(),
		Long: `Search one channel, or all channels that you may read. An event must match all criteria.
A search is a word or phrase, conditions such as order=4711 or cents>100, or an expression. It can also have the terms
type:, id:, key:, state:, emitter:, channel:, since: and until:, as in the console.
A single argument is a channel if one has that name, and a search otherwise. Use --word to search for a channel's name.
With --output json, each line is one event, and --output csv includes their whole data.
The exit code is 6 if no event matches, and 1 if none even has the field.`,
		Example: `  penstock search 4711                       # a word in the data, or an id or a key
  penstock search order=4711 --since 2d      # a field's value, as a number or a string
  penstock search 'type:order.* cents>1000'  # several conditions
  penstock search 'size(data.items) > 2'     # an expression in CEL
  penstock search orders/billing --state dead`,
		Args: args(cobra.ArbitraryArgs),
		RunE: func(cmd *cobra.Command, list []string) error {
			if limit < 0 {
				return usageError{fmt.Errorf("--limit %d: must not be negative; 0 means no limit", limit)}
			}
			return a.search(cmd.Context(), list, o, limit)
		},
	}

	f := c.Flags()
	addTimeFlag(c, &o.Since, "since", "only events accepted after this time")
	addTimeFlag(c, &o.Until, "until", "only events accepted before this time")
	f.StringVar(&o.State, "state", "", "only events in this state at an emitter: "+strings.Join(apitype.SearchStates(), ", "))
	f.StringVar(&o.Type, "type", "", "only this type, or a prefix such as order.*")
	f.StringVar(&o.Key, "event-key", "", "only this order key")
	f.StringVar(&o.Word, "word", "", "search for this word, even if it looks like a channel, a field or an expression")
	f.StringVar(&o.Field, "field", "", "search for FIELD=VALUE, even if it looks like an expression")
	f.StringVar(&o.Filter, "filter", "", "only events that match this CEL expression")
	f.IntVarP(&limit, "limit", "n", 20, "stop after this many events; 0 means no limit")
	return a.withStaleFlag(c)
}

func (a *app) search(ctx context.Context, list []string, o client.SearchOptions, limit int) error {
	c, err := a.connect()
	if err != nil {
		return err
	}
	defer c.Close()

	ctx, cancel := interruptible(ctx)
	defer cancel()

	t, terms, err := searchArguments(ctx, c, list, o)
	if err != nil {
		return err
	}
	parsed, err := parseSearchTerms(t, terms, o)
	if err != nil {
		return usageError{err}
	}
	o = parsed.SearchOptions

	channels := []string{parsed.Channel}
	if parsed.Channel == "" {
		if channels, err = consumableChannels(ctx, c); err != nil {
			return err
		}
	}

	o.Limit = searchPageEvents
	if limit > 0 {
		o.Limit = min(limit, searchPageEvents)
	}

	bar := a.progress()
	defer bar.end()

	show := a.printFound
	if a.output == "csv" {
		out := newSheet(a.payloadOut(), "channel", "position", "accepted_at", "id", "source", "type", "subject", "key", "deliveries", "data", "data_base64")
		if err := out.flush(); err != nil {
			return ignoreInterrupt(err)
		}

		fetch := &eventFetcher{app: a, client: c}
		defer fetch.warnOfMissing()
		show = func(channel string, e *apitype.FoundEvent) error { return writeFound(ctx, out, fetch, channel, e) }
	}

	var progress client.SearchProgress
	found := 0
	for step, err := range c.SearchAll(ctx, channels, o) {
		progress = step.Progress
		if err != nil {
			return fmt.Errorf("%w%s", err, phraseWithTime("; the search had gone back to ", progress.ReachedAt))
		}
		if step.Event == nil {
			bar.show(uint64(progress.Percent), 100, "searched "+humanize.Count(progress.Examined, "event")+phraseWithTime(", back to ", progress.ReachedAt))
			continue
		}

		bar.end()
		if err := show(step.Channel, step.Event); err != nil {
			return ignoreInterrupt(err)
		}
		found++
		if found == limit {
			a.notef("Stopped after %s. To see more, raise --limit.", humanize.Count(found, "event"))
			return nil
		}
	}
	bar.end()

	err = a.reportSearch(found, channels, o, progress)
	if !errors.Is(err, errNoMatch) || len(terms) == 0 {
		return err
	}

	if _, notAName := parseTarget(terms[0]); notAName == nil && len(list) == 1 {
		a.notef("%q was used as a search term, because you can read no channel with that name.", o.Word)
	} else {
		a.notef("%s %s", sanitize(parsed.Reading()), client.SearchSyntax)
	}
	return err
}

// parseSearchTerms joins the target, the terms and the flags into one search.
func parseSearchTerms(t target, terms []string, flags client.SearchOptions) (client.ParsedSearch, error) {
	text := strings.Join(terms, " ")
	if len(terms) > 0 && (strings.TrimSpace(text) == "" || flags.Word+flags.Field != "") {
		return client.ParsedSearch{}, errors.New("pass one non-empty search term, either as an argument or with --word and --field")
	}

	flags.Emitter = t.emitter
	parsed, err := client.ParseSearch(text, flags)
	if err != nil {
		return parsed, err
	}

	parsed.Since, parsed.Until = moment.Range(parsed.Since, parsed.Until, time.Now())
	parsed.Channel = cmp.Or(parsed.Channel, t.channel)
	if t.channel != "" && parsed.Channel != t.channel {
		return parsed, fmt.Errorf("the search names two channels, %s and %.64q; leave out both to search all", t.channel, parsed.Channel)
	}
	return parsed, nil
}

// searchArguments separates the target from the search terms. It needs only the consumer role.
func searchArguments(ctx context.Context, c *client.Client, list []string, o client.SearchOptions) (target, []string, error) {
	if len(list) == 0 {
		return target{}, nil, nil
	}

	t, err := parseTarget(list[0])
	if o.Word+o.Field != "" {
		return t, list[1:], err
	}

	// A first argument that is no channel's name is a condition. Anything else before more arguments is a mistyped channel.
	if err != nil && (len(list) == 1 || strings.ContainsAny(list[0], `=<>:" `)) {
		return target{}, list, nil
	}
	if len(list) > 1 {
		return t, list[1:], err
	}

	// A caller who cannot list the channels has to name one.
	channels, err := consumableChannels(ctx, c)
	if errors.Is(err, errChannelNeeded) || slices.Contains(channels, t.channel) {
		return t, nil, nil
	}
	return target{}, list, err
}

// consumableChannels returns the channels whose events the caller may read. It fails if there is none.
func consumableChannels(ctx context.Context, c *client.Client) ([]string, error) {
	caller, err := c.WhoAmI(ctx)
	if err != nil {
		return nil, err
	}
	names, err := visibleChannels(ctx, c, caller)
	if err != nil {
		return nil, err
	}

	names = slices.DeleteFunc(names, func(name string) bool { return !caller.Has("consumer", name) })
	if len(names) == 0 {
		return nil, errors.New("searching requires the consumer role for at least one channel")
	}
	return names, nil
}

// visibleChannels lists the channels. If the caller is not allowed to list them, it falls back to the channels that the
// caller's consumer roles name, provided that none of those is a pattern.
func visibleChannels(ctx context.Context, c *client.Client, caller apitype.Caller) ([]string, error) {
	all, err := c.Channels(ctx)
	if err == nil {
		return mapSlice(all, func(ch apitype.Channel) string { return ch.Name }), nil
	}

	var names []string
	for _, role := range caller.Roles {
		if role.Role == "consumer" {
			names = append(names, role.Channels...)
		}
	}

	isPattern := func(name string) bool { return strings.HasSuffix(name, "*") }
	if caller.Has("viewer", "") {
		return nil, err
	}
	if len(names) == 0 || slices.ContainsFunc(names, isPattern) {
		return nil, fmt.Errorf("%w: %w", errChannelNeeded, err)
	}

	slices.Sort(names)
	return slices.Compact(names), nil
}

// printFound prints an event at once, so it cannot align columns with later ones.
func (a *app) printFound(channel string, e *apitype.FoundEvent) error {
	if a.output == "json" {
		encoder := json.NewEncoder(a.stdout)
		encoder.SetEscapeHTML(false)
		return encoder.Encode(struct {
			Channel string `json:"channel"`
			*apitype.FoundEvent
		}{channel, e})
	}

	states := strings.Join(mapSlice(e.Deliveries, deliveryText), ", ")
	if states == "" {
		states = "accepted"
	}

	data := strings.Join(strings.Fields(e.Preview), " ")
	if len(e.Preview) < e.Size {
		data = strings.TrimSpace(fmt.Sprintf("%s … (%s)", data, humanize.Bytes(uint64(e.Size))))
	}

	place := sanitize(channel)
	if a.output == "wide" {
		place += "  " + e.Position.String()
	}
	_, err := fmt.Fprintf(a.stdout, "%s  %s  %s  %s\n  %s\n  %s\n",
		toSeconds(e.AcceptedAt), place, sanitize(e.Type), sanitize(e.ID), sanitize(states), sanitize(data))
	return err
}

func writeFound(ctx context.Context, out sheet, fetch *eventFetcher, channel string, found *apitype.FoundEvent) error {
	// A search returns only the start of the data.
	e, err := fetch.at(ctx, channel, found.Position)
	if err != nil {
		return err
	}

	states := strings.Join(mapSlice(found.Deliveries, deliveryText), ", ")
	err = out.row(withData(e, channel, found.Position, found.AcceptedAt, found.ID, found.Source, found.Type, found.Subject, found.Key, states)...)
	return cmp.Or(err, out.flush())
}

func deliveryText(d apitype.DeliverySummary) string {
	if d.Replayed {
		return d.Emitter + ": delivered by a replay (originally " + d.State + ")"
	}
	if d.Parked {
		return d.Emitter + ": parked"
	}
	return d.Emitter + ": " + d.State
}

// reportSearch says how far back a complete search has looked, and whether the history ends there.
func (a *app) reportSearch(found int, channels []string, o client.SearchOptions, p client.SearchProgress) error {
	result := "No event matches"
	if found > 0 {
		result = "Found " + humanize.Count(found, "event")
	}

	where := humanize.Count(len(channels), "channel")
	if len(channels) == 1 {
		where = channels[0]
	}

	if p.Field.Missing() {
		path, _, _ := strings.Cut(o.Field, "=")
		return fmt.Errorf("no event has the field %s, among %s searched in %s%s",
			cmp.Or(path, sanitize(p.Field.Name)), humanize.Count(p.Field.Compared, "event"), where, suggestFields(p.Field.Similar))
	}

	var reach string
	switch {
	case p.HistoryFrom.IsZero():
		reach = ". No event has been accepted there yet."
	case p.PartlyDeleted:
		reach = phraseWithTime(", back to ", p.HistoryFrom) + ". The history ends there: older events are deleted, unless they are still undelivered."
	case o.Since != "":
		reach = ", back to --since " + o.Since + phraseWithTime(". The history begins at ", p.HistoryFrom) + "."
	default:
		reach = phraseWithTime(", back to the first event at ", p.HistoryFrom) + ". None has been deleted."
	}
	a.notef("%s. Searched %s in %s%s", result, humanize.Count(p.Examined, "event"), where, reach)

	if p.FilterFailures > 0 {
		a.warn([]string{fmt.Sprintf("the expression failed for %s, which might match: %s", humanize.Count(p.FilterFailures, "event"), p.FilterFailure)})
	}
	if found == 0 {
		return errNoMatch
	}
	return nil
}

func suggestFields(similar []string) string {
	if len(similar) == 0 {
		return "; write a nested field as customer.id, or search for the value alone"
	}
	return "; did you mean " + sanitize(strings.Join(similar, " or ")) + "?"
}

// phraseWithTime returns phrase followed by the formatted time, or "" for the zero time.
func phraseWithTime(phrase string, t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return phrase + timeText(t)
}

// toSeconds cuts the fraction off a time in RFC 3339. It leaves other texts alone.
func toSeconds(stamp string) string {
	t, err := time.Parse(time.RFC3339Nano, stamp)
	if err != nil {
		return stamp
	}
	return t.UTC().Format(time.RFC3339)
}
