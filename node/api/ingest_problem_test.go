package api

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/node/ingest"
)

func TestEveryReasonOfIngestHasAProblem(t *testing.T) {
	s := newSurface(t)
	for reason := ingest.Invalid; reason <= ingest.NoResult; reason++ {
		p := s.api.ingestProblem(&ingest.Error{Reason: reason, Err: errors.New("cause")})
		require.Equal(t, reason == ingest.Refused, p.Title == "request refused", "reason %d", reason)
		require.Equal(t, reason == ingest.NoResult, p.Committed == "unknown", "reason %d", reason)
	}
	require.Equal(t, 500, s.api.ingestProblem(&ingest.Error{Reason: 255, Err: errors.New("a new reason")}).Status)
}

func TestARefusalOfPoisonNamesTheEvent(t *testing.T) {
	p := newSurface(t).api.ingestProblem(&ingest.Error{Reason: ingest.ShareFull, Err: &ingest.PoisonError{Err: errors.New("full"), Ordinal: 3}})
	require.Equal(t, 429, p.Status)
	require.Equal(t, new(3), p.Ordinal)
}
