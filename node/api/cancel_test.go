package api

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/cluster/peer"
)

func TestACancellationIsForbiddenOnlyIfNoOwnerCanHaveActed(t *testing.T) {
	require.NoError(t, firstCancelError([]error{nil, nil}))
	require.ErrorIs(t, firstCancelError([]error{peer.ErrForbidden, peer.ErrForbidden}), peer.ErrForbidden)

	for _, otherOwner := range []error{nil, peer.ErrConnClosed} {
		err := firstCancelError([]error{peer.ErrForbidden, otherOwner})
		require.Error(t, err)
		require.NotErrorIs(t, err, peer.ErrForbidden)
	}
}
