package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"penstock/client"
)

// replaceDisk moves a node's vote to its new data directory, and waits until the old voter id is gone. It sends the request
// only once the new id is a member, because each rejected request leaves an audit record.
func (a *app) replaceDisk(ctx context.Context, c *client.Client, id, reason string, wait time.Duration) error {
	start := time.Now()
	var lastState string
	var nextRequest time.Time
	line := a.progress()
	defer line.end()

	for {
		s, err := c.Cluster(ctx)
		if err != nil {
			return err
		}

		state := id + " has not returned with a new data directory; that needs TLS between all nodes, and a leader"
		switch m, isMember := s.Member(id); {
		case !isMember && len(s.Members) > 0:
			return fmt.Errorf("%s is not a member", id)
		case !isMember:
		case m.Replacement == "" && !nextRequest.IsZero():
			return nil
		case m.Replacement == "" && m.Reachable && time.Since(start) > retryTimeout:
			// The wait is needed because a dead node still looks reachable for a few seconds.
			line.end()
			a.notef("%s is running with its data, so there is nothing left to replace", id)
			return nil
		case m.Replacement == "":
		case time.Now().Before(nextRequest):
			state = lastState
		default:
			nextRequest = time.Now().Add(5 * time.Second)
			state = m.Replacement + " is taking the place of " + m.VoterID
			if m.Suffrage != "voter" {
				// The leader completes the replacement without another request.
				break
			}

			err := c.ReplaceMember(ctx, id, reason)
			if p, ok := errors.AsType[*client.Problem](err); ok && p.Status == http.StatusConflict {
				state = strings.TrimPrefix(p.Detail, "rejected: ")
			} else if err != nil && !client.Unknown(err) && !client.Retryable(err) {
				return err
			}
		}

		if time.Since(start) > wait {
			return fmt.Errorf("not finished after %s: %s", wait, state)
		}

		if isTerminal(a.stderr) {
			line.show(0, 0, "waiting: "+state)
		} else if state != lastState {
			a.notef("waiting: %s", state)
		}
		lastState = state

		select {
		case <-time.After(300 * time.Millisecond):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
