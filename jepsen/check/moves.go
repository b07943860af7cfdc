package check

import (
	"strings"

	"penstock/jepsen/history"
)

// checkMoves verifies that a moved message is in only one queue, and that its group keeps its order. Lost messages are
// detected by complete.
func (c queueCheck) checkMoves(sent []*history.Op) {
	copies := map[string]queuedKey{} // by body
	for key := range c.messages {
		if key.queue != history.MoveDestination {
			continue
		}
		if other, twice := copies[key.body]; twice {
			c.fail("a move task has made the copies %s and %s of %q", other.copy, key.copy, key.body)
		}
		copies[key.body] = key
		c.Numbers["moved by a task"]++
	}

	previous := map[string]queuedKey{} // by group
	for _, op := range sent {
		body := op.Seen[0].ID
		moved, ok := copies[body]
		if !ok {
			continue
		}

		original := c.messages[queuedKey{queue: history.MoveSource, body: body}]
		for _, l := range c.messages[moved].leases {
			if original.lastAsked > l.got {
				c.fail("%q was moved before %v, and its old queue offered it after %v", body, round(l.got), round(original.lastAsked))
			}
		}

		for _, l := range original.leases {
			if original.ackedAt < l.ends {
				c.fail("%q was acknowledged during its lease at %v, and moved too", body, round(original.ackedAt))
			}
		}

		group := strings.Fields(body)[1]
		if before := previous[group]; moved.copy < before.copy { // sequence numbers have a fixed width
			c.fail("a move task has put %q ahead of %q", body, before.body)
		}
		previous[group] = moved
	}
}
