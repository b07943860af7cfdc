package delivery

// Cause identifies the failures that Penstock has to recognize again later. Code decides by the cause, while the reason
// beside it is only for people and may be reworded. The numbers are stored in the log and never change.
type Cause uint8

// The causes.
const (
	// CauseOther covers every failure that needs no special treatment, such as an error response from the destination.
	CauseOther Cause = 0
	// CauseInvalid means that the event was left out of its batch, because the channel accepted it as poison.
	CauseInvalid Cause = 1
	// CauseExpression means that the event was left out of its batch, because the emitter's filter or transform failed for it.
	CauseExpression Cause = 2
	// CauseTransform means that an attempt sent nothing, because the filter or the transform failed for an event of its batch.
	CauseTransform Cause = 3
	// CauseRequest means that an attempt sent nothing, because another part of the emitter's spec could not be applied to its events.
	CauseRequest Cause = 4
	// CausePreparation means that another step before sending failed, such as reading a secret, signing in, starting a plugin
	// or preparing a schema.
	CausePreparation Cause = 5
	// CauseUnclassified means that webhook.classify failed for a 2xx, so the destination may or may not have taken the events.
	CauseUnclassified Cause = 6
)

// Known reports whether c is one of the constants above.
func (c Cause) Known() bool { return c <= CauseUnclassified }

// LeftOut reports whether the event was left out of its batch before the first attempt. A replay gives such an event a
// batch id of its own, and applies the emitter's filter again.
func (c Cause) LeftOut() bool { return c == CauseInvalid || c == CauseExpression }

// InSpec reports whether an attempt failed because of the emitter's spec, so that the destination is not to blame.
func (c Cause) InSpec() bool { return c == CauseTransform || c == CauseRequest }

// BeforeSending reports whether the failure came before a request could be built, so that the destination saw nothing.
func (c Cause) BeforeSending() bool { return c.LeftOut() || c.InSpec() || c == CausePreparation }

// RejectedForGood reports whether a failure means that the destination has seen the events and will not take them. Only an
// operator may send those again. A failure that sent nothing is harmless to repeat, whatever its class, and a
// response that could not be classified is no rejection.
func RejectedForGood(class Class, cause Cause) bool {
	return class.BlamesEvents() && !cause.BeforeSending() && cause != CauseUnclassified
}
