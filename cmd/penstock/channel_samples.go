package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/event"
	"penstock/internal/spec"
	"penstock/internal/tool/feed"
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
	since   string
	limit   int
}

func (s *samples) addFlags(c *cobra.Command) {
	c.Flags().StringVar(&s.file, "events", "", "file with sample events (- is standard input)")
	c.Flags().StringArrayVarP(&s.headers, "header", "H", nil, `treat the file as one request with this header, such as "Content-Type: text/plain"`)
	s.since = "1h"
	addTimeFlag(c, &s.since, "since", "without --events, only events accepted after this time")
	c.Flags().IntVarP(&s.limit, "limit", "n", 100, "without --events: use this many of the newest events")
}

func (s *samples) validate(specFile string) error {
	switch {
	case s.file == "-" && specFile == "-":
		return errors.New("only one of -f and --events can be standard input")
	case s.file == "" && len(s.headers) > 0:
		return errors.New("--header needs --events")
	case s.limit < 1:
		return errors.New("--limit: want a positive number")
	}
	return nil
}

// read returns the samples from --events, or the channel's recent events if that flag is not set.
func (s *samples) read(ctx context.Context, a *app, ch *spec.Channel) (all []sample, err error) {
	if s.file == "" {
		return s.recent(ctx, a, ch)
	}

	in, closeInput, err := a.openInput(s.file)
	if err != nil {
		return nil, err
	}
	defer closeInput()

	if len(s.headers) == 0 {
		all, err = a.jsonSamples(ch, in)
	} else {
		all, err = requestSamples(ch, s.headers, in.From)
	}

	if err == nil && len(all) == 0 {
		a.warn([]string{in.Name + " has no events"})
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

	for line, err := range c.Events(ctx, ch.Name, client.TailOptions{Since: pastTime(s.since)}) {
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
		a.notef("channel %s has no readable events for --since %s; try an earlier time, or --events", ch.Name, s.since)
	}
	return all, nil
}

// openInput opens a file of sample events, or standard input for "-".
func (a *app) openInput(file string) (in feed.Input, closeInput func() error, err error) {
	if file == "-" {
		return feed.Input{Name: "standard input", From: a.stdin}, func() error { return nil }, nil
	}

	f, err := os.Open(file)
	if err != nil {
		return in, nil, err
	}
	return feed.Input{Name: file, From: f, IsFile: true}, f.Close, nil
}

// readText reads a sample that is text, however it was saved.
func readText(saved io.Reader) ([]byte, error) {
	text, err := feed.Text(saved)
	if err != nil {
		return nil, err
	}
	return io.ReadAll(text)
}

// jsonSamples returns the events that "send" would make of the input.
func (a *app) jsonSamples(ch *spec.Channel, in feed.Input) (all []sample, err error) {
	for request, err := range in.Requests() {
		if err != nil {
			return nil, fmt.Errorf("%w; a body that is not JSON needs --header", err)
		}
		all = append(all, producerSamples(ch, http.Header{"Content-Type": {request.ContentType}}, request.Body)...)
	}

	// The place of a rejection refers to its request, which the user never sees.
	for _, s := range all {
		if rejection, ok := errors.AsType[*event.Error](s.rejection); ok {
			rejection.Ordinal, rejection.Line = event.NoOrdinal, 0
		}
	}

	if len(all) == 1 && all[0].event.ServerID && bytes.HasPrefix(bytes.TrimSpace(all[0].event.Data), []byte("[")) {
		a.noteOneArray(in.Name)
	}
	return all, nil
}

// requestSamples parses a single request. If the channel has inbound settings, the request is treated as a webhook with a
// valid signature.
func requestSamples(ch *spec.Channel, headers []string, saved io.Reader) ([]sample, error) {
	h := http.Header{}
	for _, line := range headers {
		name, value, ok := strings.Cut(line, ":")
		if !ok {
			return nil, usageError{fmt.Errorf("--header %q: want NAME: VALUE", line)}
		}
		h.Add(name, strings.TrimSpace(value))
	}

	read := io.ReadAll
	if isSavedAsText(h) {
		read = readText
	}
	body, err := read(saved)
	if err != nil {
		return nil, fmt.Errorf("--events: %w", err)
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

// isSavedAsText reports whether the headers describe a body that is always UTF-8, so that a byte order mark or compression
// can only have come from saving the sample. Any other body is used byte for byte.
func isSavedAsText(h http.Header) bool {
	mediaType, _, _ := mime.ParseMediaType(h.Get("Content-Type"))
	isText := strings.HasSuffix(mediaType, "json") || mediaType == "application/x-www-form-urlencoded"
	return isText && h.Get("Content-Encoding") == ""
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
