package sqs

import (
	"errors"
	"fmt"
	"net/http"
)

// Kind is a category of error. It has two names: current SDKs choose their exception by the shape, while programs compare
// the code, which is all that the Query dialect has.
type Kind struct {
	shape, code string
	Status      int
}

const legacy = "AWS.SimpleQueueService."

func plain(name string) Kind     { return Kind{name, name, http.StatusBadRequest} }
func prefixed(name string) Kind  { return Kind{name, legacy + name, http.StatusBadRequest} }
func forbidden(name string) Kind { return Kind{name, name, http.StatusForbidden} }

// The kinds. SDKs retry a request after Throttled and Unavailable.
var (
	NoQueue      = Kind{"QueueDoesNotExist", legacy + "NonExistentQueue", http.StatusBadRequest}
	InvalidValue = Kind{"InvalidParameterValueException", "InvalidParameterValue", http.StatusBadRequest}
	Denied       = Kind{"AccessDeniedException", "AccessDenied", http.StatusForbidden}
	Unavailable  = Kind{"ServiceUnavailable", "ServiceUnavailable", http.StatusServiceUnavailable}
	NoResource   = Kind{"ResourceNotFoundException", "ResourceNotFoundException", http.StatusNotFound}
	Throttled    = forbidden("RequestThrottled")
	OverLimit    = forbidden("OverLimit")
	UnknownKey   = forbidden("InvalidClientTokenId")
	ExpiredKey   = Kind{"ExpiredToken", "ExpiredToken", http.StatusUnauthorized}

	unsigned     = forbidden("MissingAuthenticationToken")
	badSignature = forbidden("SignatureDoesNotMatch")
	incomplete   = forbidden("IncompleteSignature")

	nameExists       = Kind{"QueueNameExists", "QueueAlreadyExists", http.StatusBadRequest}
	missingParameter = Kind{"MissingRequiredParameterException", "MissingParameter", http.StatusBadRequest}
	invalidAction    = plain("InvalidAction")
	invalidHandle    = plain("ReceiptHandleIsInvalid")
	invalidContents  = plain("InvalidMessageContents")
	attributeName    = plain("InvalidAttributeName")
	attributeValue   = plain("InvalidAttributeValue")
	unsupported      = prefixed("UnsupportedOperation")
	tooManyEntries   = prefixed("TooManyEntriesInBatchRequest")
	idsNotDistinct   = prefixed("BatchEntryIdsNotDistinct")
	invalidEntryID   = prefixed("InvalidBatchEntryId")
	emptyBatch       = prefixed("EmptyBatchRequest")
	batchTooLong     = prefixed("BatchRequestTooLong")
)

// Error is a rejection on its way to the client.
type Error struct {
	Kind
	Message string
}

// Error returns the message.
func (e *Error) Error() string { return e.Message }

// Errorf returns an *Error of this kind.
func (k Kind) Errorf(format string, args ...any) error {
	return &Error{k, fmt.Sprintf(format, args...)}
}

// KindOf returns the kind under which a client sees err.
func KindOf(err error) Kind {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Kind
	}
	return Unavailable
}

func missing(parameter string) error {
	return missingParameter.Errorf("%s: is required and must not be empty", parameter)
}

// within checks an optional number.
func within(parameter string, value *int, lo, hi int) error {
	if value != nil && (*value < lo || *value > hi) {
		return InvalidValue.Errorf("%s: %d is not between %d and %d", parameter, *value, lo, hi)
	}
	return nil
}
