package api

import (
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/cluster"
	"penstock/event"
	"penstock/node/ingest"
	"penstock/node/sqs"
)

func TestEveryReasonOfIngestHasAProblem(t *testing.T) {
	s := newSurface(t)
	for reason := ingest.Invalid; reason <= ingest.NoResult; reason++ {
		p := s.api.ingestProblem(&ingest.Error{Reason: reason, Err: errors.New("cause")})
		require.Equal(t, reason == ingest.Rejected, p.Title == "request rejected", "reason %d", reason)
		require.Equal(t, reason == ingest.NoResult, p.Committed == "unknown", "reason %d", reason)
	}
	require.Equal(t, 500, s.api.ingestProblem(&ingest.Error{Reason: 255, Err: errors.New("a new reason")}).Status)
}

func TestARejectionOfPoisonNamesTheEvent(t *testing.T) {
	p := newSurface(t).api.ingestProblem(&ingest.Error{Reason: ingest.QuotaFull, Err: &ingest.PoisonError{Err: errors.New("full"), Ordinal: 3}})
	require.Equal(t, 429, p.Status)
	require.Equal(t, new(3), p.Ordinal)
}

func TestSQSAndHTTPAgreeOnEveryReasonOfIngest(t *testing.T) {
	s := newSurface(t)

	var all []error
	for reason := ingest.Invalid; reason <= ingest.NoResult; reason++ {
		all = append(all, &ingest.Error{Reason: reason, Err: &event.Error{}})
	}
	all = append(all,
		&ingest.Error{Reason: ingest.Unencodable, Err: &event.Error{Kind: event.TooLarge}},
		&ingest.Error{Reason: ingest.NotCaughtUp, Err: cluster.ErrClosed},
		&ingest.Error{Reason: 255, Err: errors.New("a new reason")})
	for _, reason := range []cluster.Reason{
		cluster.ReasonNoLeader, cluster.ReasonOverloaded, cluster.ReasonShutdown, cluster.ReasonForbidden, cluster.ReasonTooLarge,
	} {
		for _, outcome := range []cluster.Outcome{cluster.NotCommitted, cluster.Unknown} {
			all = append(all, &ingest.Error{Reason: ingest.NoResult, Err: &cluster.ProposeError{Outcome: outcome, Reason: reason}})
		}
	}

	kinds := map[int]sqs.Kind{
		400: sqs.InvalidValue, 403: sqs.Denied, 404: sqs.NoQueue, 413: sqs.InvalidValue, 429: sqs.Throttled,
		500: sqs.Unavailable, 503: sqs.Unavailable, 504: sqs.Unavailable, 507: sqs.Throttled,
	}
	onlyHTTP := []ingest.Reason{ingest.BadSignature, ingest.SecretUnusable, ingest.OffsetOwned, ingest.TooManyOffsets, ingest.ReusedID}

	for _, err := range all {
		reason := ingest.ReasonOf(err)
		if slices.Contains(onlyHTTP, reason) {
			continue
		}
		p := s.api.ingestProblem(err)
		want := sqsRejection{kinds[p.Status], reasonOf(p, nil, fromProducers)}
		require.Equal(t, want, rejectionOfIngest(err), "reason %d: %v", reason, err)
	}
}
