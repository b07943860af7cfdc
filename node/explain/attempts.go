package explain

import (
	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/node/dispatch/deadletter"
)

// Several stores know of a delivery's attempts. The replicated state has the last one, the log has the last one of each
// outcome, and the owner has the responses. This package takes the fullest of them, and diagnose.Service.AddAttempts
// then adds what the nodes remember of durations and successes.

// maxAttempts limits the attempts that a scan of the log keeps of one delivery.
const maxAttempts = 16

// loggedAttempt describes an attempt that ended at a stamp, as the log or the replicated state has it.
func loggedAttempt(em *fsm.EmitterInfo, stamp int64, class delivery.Class, status int, reason string) apitype.Attempt {
	return apitype.Attempt{At: em.Calendar.Time(stamp), Result: class.String(), Status: status, Error: reason}
}

// ownersAttempt describes an attempt as the owner has it. Only a consumer of the channel gets the response.
func ownersAttempt(em *fsm.EmitterInfo, a deadletter.Attempt, consumer bool) apitype.Attempt {
	return apitype.Attempt{
		At:       em.Calendar.Convert(a.At),
		Result:   a.Class,
		Status:   a.Status,
		Error:    a.Error,
		Response: a.Response.For(consumer),
	}
}

// addAttempt appends an attempt, and forgets the oldest one if the list is full.
func addAttempt(d *apitype.Delivery, a apitype.Attempt) {
	d.RecentAttempts = append(d.RecentAttempts[max(0, len(d.RecentAttempts)+1-maxAttempts):], a)
}

// preferOwners replaces the attempts of a delivery with the owner's, unless the owner knows none.
func preferOwners(d *apitype.Delivery, owners []apitype.Attempt) {
	if len(owners) > 0 {
		d.RecentAttempts = owners
	}
}
