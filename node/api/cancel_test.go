package api

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/cluster/peer"
	"penstock/node/dispatch/pending"
)

func TestACancellationIsRefusedOnlyIfNoOwnerCanHaveActed(t *testing.T) {
	require.Nil(t, combinedCancelProblem(make([]pending.Result, 2), []error{nil, nil}))

	// The first owner fails with err, and the second responds with otherResult and otherErr.
	for _, c := range []struct {
		err, otherErr error
		otherResult   pending.Result
		want          int
	}{
		{err: peer.ErrForbidden, otherErr: peer.ErrForbidden, want: http.StatusForbidden},
		{err: peer.ErrForbidden, want: http.StatusServiceUnavailable},
		{err: peer.ErrForbidden, otherErr: peer.ErrConnClosed, want: http.StatusServiceUnavailable},
		{err: pending.ErrNoVerdicts, otherErr: pending.ErrNoVerdicts, want: http.StatusConflict},
		{err: pending.ErrNoVerdicts, otherResult: pending.Result{TooLate: 1}, want: http.StatusConflict},
		{err: pending.ErrNoVerdicts, otherResult: pending.Result{Cancelled: 1}, want: http.StatusServiceUnavailable},
		{err: pending.ErrNoVerdicts, otherResult: pending.Result{Cancelled: 1, TooLate: 1}, want: http.StatusServiceUnavailable},
		{err: pending.ErrNoVerdicts, otherErr: peer.ErrConnClosed, want: http.StatusServiceUnavailable},
	} {
		prob := combinedCancelProblem([]pending.Result{{}, c.otherResult}, []error{c.err, c.otherErr})
		require.Equal(t, c.want, prob.Status, "%+v", c)
	}
}
