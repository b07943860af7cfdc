package client

import (
	"bytes"
	"context"
	"errors"
	"iter"
	"log/slog"
	"time"

	"penstock/client/apitype"
)

const (
	// followWait is how long a follower asks a node to wait for new events, unless TailOptions.Wait is set.
	followWait = 20 * time.Second

	// maxResumes is how many times readToEnd resumes after an interrupted page.
	maxResumes = 5
)

var errStopIteration = errors.New("the reader wants no more events")

// Events iterates over the committed events of a channel, starting at o.From. It yields each event once and in order, and
// stops after an error. The caller may retain the events, unless o.ReuseRaw is set.
//
// By default, the iteration ends at the newest event that the node has. With o.Follow it waits for new events and survives
// the loss of a node, so it only ends when ctx does or on a permanent error. If the cluster has lost the end of its log,
// Follow goes back and calls o.OnRewind, while any other read ends with an error for which Gone says where to go on.
func (c *Client) Events(ctx context.Context, channel string, o TailOptions) iter.Seq2[TailEvent, error] {
	return func(yield func(TailEvent, error) bool) {
		read := c.readToEnd
		if o.Follow {
			read = c.follow
		}

		err := read(ctx, channel, o, func(e TailEvent) error {
			if !o.ReuseRaw {
				e.Raw = bytes.Clone(e.Raw)
			}
			if !yield(e, nil) {
				return errStopIteration
			}
			return nil
		})
		if err != nil && !errors.Is(err, errStopIteration) {
			yield(TailEvent{}, err)
		}
	}
}

// readToEnd reads pages up to the node's applied index.
func (c *Client) readToEnd(ctx context.Context, channel string, o TailOptions, fn func(TailEvent) error) error {
	for resumes := 0; ; {
		end, err := c.Tail(ctx, channel, o, fn)

		interrupted := err != nil && end.Events > 0 && !errors.Is(err, errStopIteration)
		caughtUp := (end.Events == 0 && end.Next.Index > end.Applied) || end.Next == o.From
		switch {
		case interrupted && resumes < maxResumes && ctx.Err() == nil:
			resumes++
		case err != nil || caughtUp:
			return err
		}

		o.From = end.Next
	}
}

// follow reads pages indefinitely, and backs off after temporary failures.
func (c *Client) follow(ctx context.Context, channel string, o TailOptions, fn func(TailEvent) error) error {
	if o.Wait <= 0 {
		o.Wait = followWait
	}

	if o.OnRewind == nil {
		o.OnRewind = func(from apitype.Position) {
			slog.WarnContext(ctx, "the cluster has lost the end of its log, so reading goes back", "channel", channel, "from", from)
		}
	}

	r := follower{client: c, channel: channel, options: o}
	inOutage := false
	for failures := 0; ; {
		end, err := r.page(ctx, fn)
		if err == nil || end.Events > 0 {
			failures = 0
			inOutage = false
		}

		if err == nil {
			continue
		}

		p, responded := AsProblem(err)
		permanent := responded && !Retryable(err) && p.Status < 500
		if permanent || errors.Is(err, errStopIteration) {
			return err
		}

		// A page that broke after some events is no outage yet, and neither is the end of ctx.
		if !inOutage && end.Events == 0 && ctx.Err() == nil && o.OnOutage != nil {
			inOutage = true
			o.OnOutage(err)
		}

		failures++
		if !sleep(ctx, retryDelay(failures, err)) {
			return ctx.Err()
		}
	}
}

// follower is the position of a Follow.
type follower struct {
	client  *Client
	channel string
	options TailOptions

	// brokenPage is the announced end of a page that broke off. The position of its last event has no tag, so a node can't tell
	// from that whether the log has gone back since. It is checked before each request until the reader has moved on.
	brokenPage apitype.Position
	// wentBack is set from a rewind until the next page.
	wentBack bool
}

// page reads the next page. If the log has gone back, it moves to where the node says, and returns no events.
func (r *follower) page(ctx context.Context, fn func(TailEvent) error) (TailEnd, error) {
	if err := r.checkBrokenPage(ctx); err != nil {
		return TailEnd{}, err
	}

	end, err := r.client.Tail(ctx, r.channel, r.options, fn)
	if first, ok := rewoundTo(err); ok && first != r.options.From {
		r.goBack(first)
		return TailEnd{}, nil
	}

	// The events to which a rewind leads may have expired.
	if first, gone := Gone(err); gone && r.wentBack && first > r.options.From.Index {
		r.options.From = apitype.Position{Index: first}
		return TailEnd{}, nil
	}

	r.wentBack = r.wentBack && err != nil && end.Events == 0
	r.options.From = end.Next
	if end.Events > 0 || end.Next.HasTag() {
		r.brokenPage = apitype.Position{}
	}
	if err != nil && end.Events > 0 && end.announced.HasTag() {
		r.brokenPage = end.announced
	}
	return end, err
}

// checkBrokenPage goes back if the log has lost events that came with a broken page.
func (r *follower) checkBrokenPage(ctx context.Context) error {
	if r.brokenPage.IsZero() {
		return nil
	}

	// Only a request that waits fails at a node which can't confirm that it is current.
	probe := TailOptions{From: r.brokenPage, Limit: 1, Wait: time.Millisecond}
	_, err := r.client.Tail(ctx, r.channel, probe, func(TailEvent) error { return nil })
	if _, gone := Gone(err); err != nil && !gone {
		return err
	}

	if first, ok := rewoundTo(err); ok && first.Compare(r.options.From) < 0 {
		r.goBack(first)
	}
	return nil
}

func (r *follower) goBack(first apitype.Position) {
	r.options.From = first
	r.brokenPage = apitype.Position{}
	r.wentBack = true
	r.options.OnRewind(first)
}

// rewoundTo returns the position at which to go on, if err says that the log has gone back.
func rewoundTo(err error) (apitype.Position, bool) {
	p, ok := AsProblem(err)
	if !ok || p.Kind() != apitype.KindRewound {
		return apitype.Position{}, false
	}
	return apitype.Position{Index: p.First}, true
}
