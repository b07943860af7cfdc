package plugin

import (
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Delivered says that the event is now durable at the destination.
func Delivered() *Result { return &Result{Status: StatusDelivered} }

// AlreadyThere says that an earlier attempt delivered the event.
func AlreadyThere() *Result { return &Result{Status: StatusAlreadyThere} }

// Failed says that the event was not delivered, and why.
func Failed(class Class, err error) *Result {
	return &Result{Status: StatusFailed, Failure: class, Reason: codedMessage(err)}
}

// All gives every event of the batch the same result.
func All(batch *SinkBatch, r *Result) []*Result {
	return slices.Repeat([]*Result{r}, len(batch.Deliveries))
}

// Checked is the finding for one step of a check. The step passed if err is nil.
func Checked(subject string, err error) *Finding {
	if err != nil {
		return &Finding{Subject: subject, Detail: message(err)}
	}
	return &Finding{Subject: subject, Ok: true}
}

// Warning is the finding for a step that has not failed, but that could not be tested or has shown a risk.
func Warning(subject string, err error) *Finding {
	return &Finding{Subject: subject, Ok: true, Warning: true, Detail: message(err)}
}

// Gap marks an error from a source's Open or Read as possible data loss. The error should say which records may be missing.
// The source then keeps failing until an operator intervenes. If the operator accepts the loss, the next Open is called
// with SkipGap.
func Gap(err error) error { return classified{err, codes.DataLoss} }

// IsGap reports whether err has the mark of Gap, on either side of the socket.
func IsGap(err error) bool { return status.Code(err) == codes.DataLoss }

// Critical marks an error from a source's Open or Read that endangers the other system for as long as it lasts, because the
// unread records fill its disk. The node retries as usual, but its finding is critical.
func Critical(err error) error { return classified{err, codes.Aborted} }

// IsCritical reports whether err has the mark of Critical, on either side of the socket.
func IsCritical(err error) bool { return status.Code(err) == codes.Aborted }

// Permanent marks an error that a retry would not fix. The mark survives wrapping. Unmarked errors are transient.
func Permanent(err error) error { return classified{err, codes.FailedPrecondition} }

// Auth marks an error as a rejection of the credentials.
func Auth(err error) error { return classified{err, codes.Unauthenticated} }

// ClassOf returns the class of a call's error, on either side of the socket.
func ClassOf(err error) Class {
	switch status.Code(err) {
	case codes.Unauthenticated, codes.PermissionDenied:
		return ClassAuth
	case codes.InvalidArgument, codes.FailedPrecondition:
		return ClassPermanent
	}
	return ClassTransient
}

type classified struct {
	error
	code codes.Code
}

func (c classified) Unwrap() error              { return c.error }
func (c classified) GRPCStatus() *status.Status { return status.New(c.code, c.Error()) }

// maxMessage keeps a result within the 1 KiB that the node allows on average, with its code.
const maxMessage = 940

// message returns the text of err, truncated to maxMessage bytes. The result is valid UTF-8, as protobuf requires.
func message(err error) string {
	text := status.Convert(err).Message()
	return strings.ToValidUTF8(text[:min(len(text), maxMessage)], "?")
}
