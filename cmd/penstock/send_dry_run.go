package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"time"

	"github.com/google/uuid"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/event"
	"penstock/fsm"
	"penstock/internal/spec"
	"penstock/internal/tool/feed"
	"penstock/node/ingest/intake"
)

// drySender responds to requests as a node with the default limits would, but stores nothing. It reads offsets from the cluster.
type drySender struct {
	*client.Client
	channel fsm.ChannelInfo
	checker intake.Checker
}

func (a *app) newDrySender(ctx context.Context, c *client.Client, channel string) (*drySender, error) {
	stored, err := c.Channel(ctx, channel)
	if isProblem(err, apitype.KindForbidden) {
		a.warn([]string{"your roles don't allow reading the channel's spec, so the events are not checked against its schema, types or split"})
		return &drySender{Client: c, channel: fsm.ChannelInfo{Spec: spec.Channel{Source: "/", Type: "unknown"}}}, nil
	}
	if err != nil {
		return nil, err
	}

	// Don't validate the spec, because the cluster has accepted it, perhaps by the rules of another release.
	var parsed spec.Channel
	if err := json.Unmarshal(stored.Spec, &parsed); err != nil {
		return nil, fmt.Errorf("read the spec of channel %s: %w", channel, err)
	}
	parsed.ApplyDefaults()
	return &drySender{Client: c, channel: fsm.ChannelInfo{Spec: parsed}}, nil
}

// Send implements feed.Sender.
func (d *drySender) Send(ctx context.Context, _ string, body []byte, contentType string, o client.SendOptions) (apitype.SendResult, error) {
	if err := ctx.Err(); err != nil {
		return apitype.SendResult{}, feed.ErrInterrupted
	}

	header := http.Header{"Content-Type": {contentType}}
	maps.Copy(header, o.Header)
	defaults := intake.Defaults(&d.channel.Spec, time.Now())
	events, err := event.ParseHTTP(header, bytes.NewReader(body), event.Limits{}, defaults, uuid.NewString)
	if err != nil {
		return apitype.SendResult{}, asRejection(err)
	}

	_, poison, err := d.checker.Check(ctx, d.channel, events, intake.FollowSpec)
	if err != nil {
		return apitype.SendResult{}, asRejection(err)
	}

	result := apitype.SendResult{Accepted: len(events)}
	for _, isPoison := range poison {
		if isPoison {
			result.Poisoned++
		}
	}
	return result, nil
}

// asRejection returns the problem with which a node would respond to an invalid request. Other errors stay as they are.
func asRejection(err error) error {
	p := apitype.Problem{Type: apitype.ProblemPrefix + apitype.KindBadEvent, Status: http.StatusBadRequest, Detail: err.Error()}
	if violation, ok := errors.AsType[*intake.Violation](err); ok {
		p.Ordinal = &violation.Ordinal
		return &client.Problem{Problem: p}
	}

	e, ok := errors.AsType[*event.Error](err)
	if !ok {
		return err
	}

	p.Field = e.Field
	if e.Kind == event.TooLarge {
		p.Type, p.Status = apitype.ProblemPrefix+apitype.KindTooLarge, http.StatusRequestEntityTooLarge
	}
	if e.Ordinal != event.NoOrdinal {
		p.Ordinal = &e.Ordinal
	}
	if e.Byte != event.NoByte {
		p.Line, p.Column, p.Byte = e.Line, e.Column, &e.Byte
	}
	return &client.Problem{Problem: p}
}

func (a *app) printDryRun(s feed.Summary) error {
	result := map[string]any{"dry_run": true, "would_send": s.Accepted, "poisoned": s.Poisoned, "invalid": s.Skipped, "bytes": s.Bytes}
	return a.print(result, func(w io.Writer) {
		row(w, "WOULD SEND", "POISONED", "INVALID")
		row(w, s.Accepted, s.Poisoned, s.Skipped)
	})
}
