package client

import (
	"bytes"
	"context"
	"errors"
	"iter"
	"time"
)

const (
	// followWait is how long a follower asks a node to wait for new events, unless TailOptions.Wait is set.
	followWait = 20 * time.Second

	// maxResumes is how many times readToEnd resumes after an interrupted page.
	maxResumes = 5
)

var errStopIteration = errors.New("the reader wants no more events")

// Events iterates over the committed events of a channel, starting at o.From. It yields each event once and in order, and
// stops after an error. The caller may retain the events.
//
// By default, the iteration ends at the newest event that the node has. With o.Follow it waits for new events and survives
// the loss of a node, so it only ends when ctx does or on a permanent error.
func (c *Client) Events(ctx context.Context, channel string, o TailOptions) iter.Seq2[TailEvent, error] {
	return func(yield func(TailEvent, error) bool) {
		read := c.readToEnd
		if o.Follow {
			read = c.follow
		}

		err := read(ctx, channel, o, func(e TailEvent) error {
			e.Raw = bytes.Clone(e.Raw)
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

	inOutage := false
	for failures := 0; ; {
		end, err := c.Tail(ctx, channel, o, fn)
		o.From = end.Next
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
