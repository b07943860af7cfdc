package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/event"
	"penstock/internal/spec"
	"penstock/node/ingest/inbound"
	"penstock/node/ingest/intake"
)

// sample is one event for "channel test", or the reason why a node could not read it.
type sample struct {
	name      string
	event     event.Event
	policy    intake.Policy
	rejection error
}

// samples holds the flags that say where the events come from.
type samples struct {
	file    string
	headers []string
	since   time.Duration
	limit   int
}

func (s *samples) addFlags(c *cobra.Command) {
	c.Flags().StringVar(&s.file, "events", "", "file with sample events (- is standard input)")
	c.Flags().StringArrayVarP(&s.headers, "header", "H", nil, `treat the file as one request with this header, such as "Content-Type: text/plain"`)
	c.Flags().DurationVar(&s.since, "since", time.Hour, "without --events: skip events older than this")
	c.Flags().IntVarP(&s.limit, "limit", "n", 100, "without --events: use this many of the newest events")
}

func (s *samples) validate(specFile string) error {
	switch {
	case s.file == "-" && specFile == "-":
		return errors.New("only one of -f and --events can be standard input")
	case s.file == "" && len(s.headers) > 0:
		return errors.New("--header needs --events")
	case s.limit < 1 || s.since <= 0:
		return errors.New("--limit and --since: want positive values")
	}
	return nil
}

// read returns the samples from --events, or the channel's recent events if that flag is not set.
func (s *samples) read(ctx context.Context, a *app, ch *spec.Channel) (all []sample, err error) {
	if s.file == "" {
		return s.recent(ctx, a, ch)
	}

	text, err := a.readFile(s.file)
	if err != nil {
		return nil, err
	}
	if len(s.headers) == 0 {
		all, err = jsonSamples(ch, text)
	} else {
		all, err = requestSamples(ch, s.headers, text)
	}

	for i := range all {
		all[i].name = strconv.Itoa(i + 1)
	}
	return all, err
}

// recent returns the channel's newest events, oldest first.
func (s *samples) recent(ctx context.Context, a *app, ch *spec.Channel) (all []sample, err error) {
	c, err := a.connect()
	if err != nil {
		return nil, err
	}
	defer c.Close()

	// The log does not record how an event arrived, so assume a webhook or a source if the channel has one.
	policy := intake.FollowSpec
	if ch.Inbound != nil || len(ch.Sources) > 0 {
		policy = intake.KeepInvalid
	}

	for line, err := range c.Events(ctx, ch.Name, client.TailOptions{Since: time.Now().Add(-s.since)}) {
		if err != nil {
			return nil, err
		}
		e, err := event.ParseStructured(line.Raw)
		if err != nil {
			return nil, fmt.Errorf("event at %s: %w", line.Position, err)
		}
		e.Extensions = slices.DeleteFunc(e.Extensions, func(x event.Extension) bool {
			return x.Name == event.ExtensionIndex || x.Name == event.ExtensionOrdinal
		})

		// Keep only the newest s.limit events.
		all = append(all[max(len(all)+1-s.limit, 0):], sample{name: line.Position.String(), event: e, policy: policy})
	}

	if len(all) == 0 {
		a.notef("channel %s has no readable events from the last %s; try --since or --events", ch.Name, s.since)
	}
	return all, nil
}

// jsonSamples treats each JSON value as one request.
func jsonSamples(ch *spec.Channel, text []byte) (all []sample, err error) {
	d := json.NewDecoder(bytes.NewReader(text))
	for {
		var value json.RawMessage
		err := d.Decode(&value)
		if errors.Is(err, io.EOF) {
			return all, nil
		}
		if err != nil {
			return nil, fmt.Errorf("--events: after byte %d: %w; a body that is not JSON needs --header", d.InputOffset(), err)
		}

		// An array of CloudEvents is a batch. Any other value is a single event.
		var batch []json.RawMessage
		if json.Unmarshal(value, &batch) != nil || len(batch) == 0 || !isCloudEvent(batch[0]) {
			batch = []json.RawMessage{value}
		}

		for _, one := range batch {
			h := http.Header{"Content-Type": {"application/json"}}
			if isCloudEvent(one) {
				h.Set("Content-Type", "application/cloudevents+json")
			}
			all = append(all, producerSamples(ch, h, one)...)
		}
	}
}

func isCloudEvent(value json.RawMessage) bool {
	var members map[string]json.RawMessage
	return json.Unmarshal(value, &members) == nil && members["specversion"] != nil
}

// requestSamples parses a single request. If the channel has inbound settings, the request is treated as a webhook with a
// valid signature.
func requestSamples(ch *spec.Channel, headers []string, body []byte) ([]sample, error) {
	h := http.Header{}
	for _, line := range headers {
		name, value, ok := strings.Cut(line, ":")
		if !ok {
			return nil, usageError{fmt.Errorf("--header %q: want NAME: VALUE", line)}
		}
		h.Add(name, strings.TrimSpace(value))
	}

	if ch.Inbound == nil {
		return producerSamples(ch, h, body), nil
	}

	var all []sample
	request := inbound.Request{Header: h, Body: body, Received: time.Now()}
	for _, e := range request.Message(ch, event.IDKey{}).Events(event.Limits{}, uuid.NewString) {
		all = append(all, sample{event: e, policy: intake.KeepInvalid})
	}
	return all, nil
}

func producerSamples(ch *spec.Channel, h http.Header, body []byte) (all []sample) {
	events, err := event.ParseHTTP(h, bytes.NewReader(body), event.Limits{}, intake.Defaults(ch, time.Now()), uuid.NewString)
	if err != nil {
		return []sample{{rejection: err}}
	}

	for _, e := range events {
		all = append(all, sample{event: e})
	}
	return all
}
