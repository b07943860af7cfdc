package api

import (
	"errors"
	"os"
	"slices"
	"strconv"
	"strings"

	"penstock/client/apitype"
	"penstock/cluster"
	"penstock/event"
	"penstock/node/access"
	"penstock/node/diagnose"
	"penstock/node/ingest"
	"penstock/node/ingest/intake"
	"penstock/node/sqs"
)

// sqsRejection says how the SQS port reports an error: to the client, and in the count of rejected requests.
type sqsRejection struct {
	kind   sqs.Kind
	reason string // the label, which is the same as on the HTTP port; "" is not counted
}

// sqsRejections has the rejections that follow from the reason alone. SQS has no offsets and no inbound webhooks.
var sqsRejections = map[ingest.Reason]sqsRejection{
	ingest.Invalid:        {sqs.InvalidValue, apitype.KindBadEvent},
	ingest.WrongSource:    {sqs.Denied, apitype.KindForbidden},
	ingest.NoChannel:      {sqs.NoQueue, apitype.KindNoSuchChannel},
	ingest.OverQuota:      {sqs.Throttled, reasonQuota},
	ingest.NoCapacity:     {sqs.Throttled, apitype.KindOverloaded},
	ingest.Busy:           {sqs.Throttled, apitype.KindOverloaded},
	ingest.OutOfTime:      {sqs.Unavailable, apitype.KindNotCommitted},
	ingest.StorageFull:    {sqs.Throttled, apitype.KindStorageFull},
	ingest.BacklogFull:    {sqs.Throttled, apitype.KindOverloaded},
	ingest.QuotaFull:      {sqs.Throttled, apitype.KindOverloaded},
	ingest.DedupFull:      {sqs.Throttled, apitype.KindOverloaded},
	ingest.Restoring:      {sqs.Unavailable, apitype.KindNotCommitted},
	ingest.Held:           {sqs.Unavailable, apitype.KindClusterHeld},
	ingest.SpecChanged:    {sqs.Unavailable, apitype.KindNotCommitted},
	ingest.NotInitialized: {sqs.Unavailable, apitype.KindNoLeader},
}

func rejectionOfIngest(err error) sqsRejection {
	reason := ingest.ReasonOf(err)
	switch reason {
	case ingest.Unencodable:
		if e, ok := errors.AsType[*event.Error](err); ok && e.Kind == event.TooLarge {
			return sqsRejection{sqs.InvalidValue, apitype.KindTooLarge}
		}
		return sqsRejection{sqs.InvalidValue, apitype.KindBadEvent}
	case ingest.NotCaughtUp:
		return rejectionOfReadIndex(err)
	case ingest.NoResult:
		return rejectionOfProposal(err)
	}

	if r, ok := sqsRejections[reason]; ok {
		return r
	}
	return sqsRejection{sqs.Unavailable, apitype.KindInternal}
}

func rejectionOfReadIndex(err error) sqsRejection {
	if errors.Is(err, cluster.ErrClosed) {
		return sqsRejection{sqs.Unavailable, apitype.KindShuttingDown}
	}
	return sqsRejection{sqs.Unavailable, apitype.KindNoLeader}
}

func rejectionOfProposal(err error) sqsRejection {
	if ingest.MayBeCommitted(err) {
		return sqsRejection{kind: sqs.Unavailable}
	}

	failed, _ := errors.AsType[*cluster.ProposeError](err)
	switch failed.Reason {
	case cluster.ReasonNoLeader:
		return sqsRejection{sqs.Unavailable, apitype.KindNoLeader}
	case cluster.ReasonOverloaded:
		return sqsRejection{sqs.Throttled, apitype.KindOverloaded}
	case cluster.ReasonShutdown:
		return sqsRejection{sqs.Unavailable, apitype.KindShuttingDown}
	case cluster.ReasonForbidden:
		return sqsRejection{sqs.Denied, apitype.KindForbidden}
	case cluster.ReasonTooLarge:
		return sqsRejection{sqs.InvalidValue, apitype.KindTooLarge}
	}
	return sqsRejection{sqs.Unavailable, apitype.KindNotCommitted}
}

// rejected returns the error for the client, and counts the request if it is a send or lacks a permission.
func (c *sqsCall) rejected(r sqsRejection, format string, args ...any) error {
	if r.kind == sqs.Denied || (c.channel != "" && r.reason != "") {
		c.metrics.rejections.count(rejection{c.channel, r.reason})
	}
	if c.channel != "" && r.reason != "" {
		c.tellDiagnosis(diagnose.Rejection{Reason: r.reason})
	}
	return r.kind.Errorf(format, args...)
}

// tellDiagnosis reports a rejected send to the diagnosis service.
func (c *sqsCall) tellDiagnosis(r diagnose.Rejection) {
	r.Channel = c.channel
	r.Authenticated = true
	r.Caller = senderName(c.actor, c.r)
	c.diagnosis.NoteRejection(r)
}

// ingestError converts an error of package ingest.
func (c *sqsCall) ingestError(err error) error {
	switch r := rejectionOfIngest(err); {
	case ingest.ReasonOf(err) == ingest.Busy:
		return c.noCore(err)
	case ingest.ReasonOf(err) == ingest.Held: // The hold has a finding of its own.
		c.metrics.rejections.count(rejection{c.channel, r.reason})
		c.w.Header().Set("Retry-After", strconv.Itoa(int(heldRetryAfter.Seconds())))
		return r.kind.Errorf("%v", err)
	case c.channel != "" && slices.Contains(spaceReasons, ingest.ReasonOf(err)):
		c.metrics.rejections.count(rejection{c.channel, r.reason})
		c.tellDiagnosis(diagnose.Rejection{Reason: diagnose.ReasonFull, Limit: err.Error(), StorageFull: ingest.ReasonOf(err) == ingest.StorageFull})
		return r.kind.Errorf("%v", err)
	case ingest.MayBeCommitted(err):
		return c.rejected(r, "the request may or may not be committed: %v", err)
	default:
		return c.rejected(r, "%v", err)
	}
}

func (c *sqsCall) violationError(channel string, v *intake.Violation) error {
	return c.rejected(sqsRejections[ingest.Invalid], "channel %s rejects the message: %s: %s", channel, v.Field, v.Reason)
}

func (c *sqsCall) readIndexError(err error) error {
	return c.rejected(rejectionOfReadIndex(err), "this node cannot catch up with a leader: %v", err)
}

func (c *sqsCall) denied(err error) error {
	return c.rejected(sqsRejection{sqs.Denied, apitype.KindForbidden}, "%v", err)
}

func (c *sqsCall) noCore(err error) error {
	return c.rejected(sqsRejections[ingest.Busy], "all CPU cores of this node are busy: %v", err)
}

// quotaError converts the result of a charge to a worker's quota. It returns nil for nil.
func quotaError(over *access.OverQuota) error {
	if over == nil {
		return nil
	}
	return sqs.Throttled.Errorf("%v", over)
}

// uploadError converts an error from reading a body. It closes the connection instead of reading the rest.
func (c *sqsCall) uploadError(err error) error {
	c.w.Header().Set("Connection", "close")
	late := errors.Is(err, os.ErrDeadlineExceeded)
	switch {
	case late && c.drain.draining():
		return sqs.Unavailable.Errorf("the shutdown interrupted the upload")
	case late:
		return sqs.Unavailable.Errorf("the body did not arrive in time")
	case errors.Is(err, ingest.ErrNoCapacity):
		return c.ingestError(c.ingester.NoCapacityError())
	}
	return sqs.InvalidValue.Errorf("cannot read the body: %v", err)
}

// actionError converts the failure of an operator's action, such as a purge. The HTTP port's handlers carry these out for
// both ports, so that they have one audit trail. It returns nil for nil.
func (c *sqsCall) actionError(p *problem) error {
	if p == nil {
		return nil
	}

	r := sqsRejection{sqs.Unavailable, p.kind()}
	switch p.kind() {
	case apitype.KindBadRequest, apitype.KindConflict, apitype.KindHasDeliveries, apitype.KindPrecondition, apitype.KindTooLarge:
		r.kind = sqs.InvalidValue
	case apitype.KindForbidden:
		r.kind = sqs.Denied
	case apitype.KindNoSuchChannel, apitype.KindNotFound:
		r.kind = sqs.NoQueue
	case apitype.KindOverloaded:
		r.kind = sqs.Throttled
	}
	return c.rejected(r, "%s: %s", p.Title, strings.TrimPrefix(p.Detail, p.Title+": "))
}
