package api

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/cluster"
)

func TestUnknownOutcomeOfAJobOrAPurgeDoesNotInviteABlindRetry(t *testing.T) {
	for _, c := range []struct{ path, body, advice string }{
		{"/v1/jobs", `{"kind":"dead_letters","channel":"c","emitter":"e"}`, "list the jobs"},
		{"/v1/emitters/failures/hold/move", `{"to":"work"}`, "list the jobs"},
		{"/v1/emitters/failures/hold/purge", `{"reason":"r"}`, "cursor"},
	} {
		// The first proposal is the audit intent, and the second is the action.
		for _, lost := range []int{1, 2} {
			s := withQueuesToMove(t, "")
			s.DeadLetters("n1", 1)

			proposals := 0
			s.BeforePropose = func(context.Context, []byte) error {
				proposals++
				if proposals == lost {
					return &cluster.ProposeError{Outcome: cluster.Unknown, Reason: cluster.ReasonLeadershipLost}
				}
				return nil
			}

			p := s.call("POST", c.path, c.body).problem(504, "unknown-outcome")
			require.Contains(t, p.Detail, c.advice, c.path)
			require.Zero(t, p.RetryAfterSeconds, c.path)
		}
	}
}
