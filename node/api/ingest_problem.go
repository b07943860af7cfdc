package api

import (
	"errors"
	"net/http"
	"slices"
	"time"

	"penstock/client/apitype"
	"penstock/node/access"
	"penstock/node/ingest"
	"penstock/node/ingest/intake"
)

// ingestProblems has the responses that follow from the reason alone.
var ingestProblems = map[ingest.Reason]struct {
	status      int
	kind, title string
	retryAfter  time.Duration
}{
	ingest.Invalid:        {http.StatusBadRequest, apitype.KindBadEvent, "bad event", 0},
	ingest.WrongSource:    {http.StatusForbidden, apitype.KindForbidden, "not allowed", 0},
	ingest.BadSignature:   {http.StatusUnauthorized, apitype.KindUnauthorized, "no valid signature", 0},
	ingest.NoChannel:      {http.StatusNotFound, apitype.KindNoSuchChannel, "no such channel", 0},
	ingest.OffsetOwned:    {http.StatusConflict, apitype.KindConflict, "offset belongs to a source", 0},
	ingest.TooManyOffsets: {http.StatusConflict, apitype.KindConflict, "too many source offsets", 0},
	ingest.ReusedID:       {http.StatusUnprocessableEntity, apitype.KindReusedID, "id already used", 0},
	ingest.BadSchema:      {http.StatusInternalServerError, apitype.KindInternal, intake.ErrSchema.Error(), 0},
	ingest.Rejected:       {http.StatusInternalServerError, apitype.KindInternal, "request rejected", 0},
	ingest.OverQuota:      {http.StatusTooManyRequests, apitype.KindQuota, "quota exceeded", 0},
	ingest.NoCapacity:     {http.StatusTooManyRequests, apitype.KindOverloaded, "overloaded", 0},
	ingest.OutOfTime:      {http.StatusServiceUnavailable, apitype.KindNotCommitted, "out of time", 0},
	ingest.StorageFull:    {http.StatusInsufficientStorage, apitype.KindStorageFull, "storage full", 5 * time.Second},
	ingest.BacklogFull:    {http.StatusTooManyRequests, apitype.KindOverloaded, "too many undelivered events", 5 * time.Second},
	ingest.QuotaFull:      {http.StatusTooManyRequests, apitype.KindOverloaded, "channel has reached its quota", 5 * time.Second},
	ingest.DedupFull:      {http.StatusTooManyRequests, apitype.KindOverloaded, "dedup window full", 5 * time.Second},
	ingest.SpecChanged:    {http.StatusServiceUnavailable, apitype.KindNotCommitted, "channel changing", 0},
	ingest.Restoring:      {http.StatusServiceUnavailable, apitype.KindNotCommitted, "channel is being restored", time.Second},
	ingest.Held:           {http.StatusServiceUnavailable, apitype.KindClusterHeld, "cluster is held", heldRetryAfter},
	ingest.SecretUnusable: {http.StatusServiceUnavailable, apitype.KindNotReady, "signature not verified", 0},
	ingest.NotInitialized: {http.StatusServiceUnavailable, apitype.KindNoLeader, "not ready", 0},
}

// spaceReasons are the rejections that last until something is delivered, discarded or enlarged.
var spaceReasons = []ingest.Reason{ingest.StorageFull, ingest.BacklogFull, ingest.QuotaFull, ingest.DedupFull}

// ingestProblem converts an error of ingest.Service.
func (a *backend) ingestProblem(err error) *problem {
	reason := ingest.ReasonOf(err)
	switch reason {
	case ingest.Unencodable:
		return eventProblem(err)
	case ingest.Busy:
		return busy(err)
	case ingest.NotCaughtUp:
		return readIndexProblem(err)
	case ingest.NoResult:
		return a.proposeProblem(err)
	}

	row, ok := ingestProblems[reason]
	if !ok {
		row = ingestProblems[ingest.Rejected]
	}
	p := newProblem(row.status, row.kind, row.title, err.Error()).notCommitted()

	if slices.Contains(spaceReasons, reason) {
		p.dueTo(faultNoSpace)
	}
	if row.retryAfter > 0 {
		p.retryAfter(row.retryAfter)
	}
	if over, ok := errors.AsType[*access.OverQuota](err); ok {
		p.retryAfter(over.RetryAfter)
	}

	if v := new(intake.Violation); errors.As(err, &v) {
		p.Ordinal = &v.Ordinal
		p.Field = v.Field
	}

	// Name the invalid event, or it would hold up the producer's valid ones.
	if poison, ok := errors.AsType[*ingest.PoisonError](err); ok {
		p.Ordinal = &poison.Ordinal
	}
	return p
}
