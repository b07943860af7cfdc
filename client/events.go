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
	// brokenPages is how often a read to the end resumes a page that broke off.
	brokenPages = 5
)

var errEnough = errors.New("the reader wants no more events")

// Events returns the committed events of a channel from o.From on, in order and each once. An error is the last item.
// The events may be kept.
//
// It ends with the newest event that the node has. With o.Follow it waits for new events instead, and survives the loss
// of a node. Then it ends only with ctx or a permanent error.
func (c *Client) Events(ctx context.Context, channel string, o TailOptions) iter.Seq2[TailEvent, error] {
	return func(yield func(TailEvent, error) bool) {
		read := c.readToEnd
		if o.Follow {
			read = c.follow
		}
		err := read(ctx, channel, o, func(e TailEvent) error {
			e.Raw = bytes.Clone(e.Raw)
			if !yield(e, nil) {
				return errEnough
			}
			return nil
		})
		if err != nil && !errors.Is(err, errEnough) {
			yield(TailEvent{}, err)
		}
	}
}

// readToEnd reads pages up to the node's applied index.
func (c *Client) readToEnd(ctx context.Context, channel string, o TailOptions, fn func(TailEvent) error) error {
	for broken := 0; ; {
		end, err := c.Tail(ctx, channel, o, fn)
		switch {
		case err != nil && end.Events > 0 && broken < brokenPages && !errors.Is(err, errEnough) && ctx.Err() == nil:
			broken++
		case err != nil || end.Events == 0 && end.Next.Index > end.Applied || end.Next == o.From:
			return err
		}
		o.From = end.Next
	}
}

func (c *Client) follow(ctx context.Context, channel string, o TailOptions, fn func(TailEvent) error) error {
	if o.Wait <= 0 {
		o.Wait = followWait
	}
	for failures := 0; ; {
		end, err := c.Tail(ctx, channel, o, fn)
		o.From = end.Next
		if err == nil || end.Events > 0 {
			failures = 0
		}
		if err == nil {
			continue
		}
		if p, ok := AsProblem(err); errors.Is(err, errEnough) || ok && !Retryable(err) && p.Status < 500 {
			return err
		}
		if failures++; !sleep(ctx, pause(failures, err)) {
			return ctx.Err()
		}
	}
}
