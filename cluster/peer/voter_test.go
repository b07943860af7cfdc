package peer

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// A node's Raft id (voter id) is its name, optionally followed by "@" and a tag of 16 hex digits.
func TestANodeCanClaimOnlyVoterIDsOfItsOwnName(t *testing.T) {
	const tag = "0123456789abcdef"
	for voter, own := range map[string]bool{
		"n1":        true,
		"n1@" + tag: true,

		// These have another name.
		"n2":         false,
		"n10":        false,
		"n10@" + tag: false,
		"n2@" + tag:  false,
		tag:          false,

		// These have a malformed tag.
		"n1@":                 false,
		"n1@" + tag[1:]:       false,
		"n1@0" + tag:          false,
		"n1@0123456@89abcdef": false,
	} {
		require.Equal(t, own, IsVoterOf("n1", voter), voter)
	}
}

// A caller may retry a request that was not started, so an uncertain case must count as started.
func TestACallerTakesOnlyARejectionAsProofThatNothingWasDone(t *testing.T) {
	started := func(a response) bool {
		_, err := a.result("n2", "test")
		var failed *CallError
		require.ErrorAs(t, err, &failed)
		return failed.Started
	}

	require.False(t, started(response{status: statusBusy}))
	require.False(t, started(response{status: statusUnknown}))
	require.False(t, started(response{status: statusRejected}))
	require.False(t, started(response{status: statusNotMember}))

	require.True(t, started(response{status: statusError}))
	require.True(t, started(response{status: statusAbandoned}))
	require.True(t, started(response{status: 99}), "a status that this version does not know")
}
