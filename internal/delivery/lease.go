package delivery

import (
	"strings"
	"time"
)

// The reason of an outcome with ClassLease describes the latest receive, in the form "received by NAME; STATE". The wording
// is meant for people only.
const (
	leaseSeparator = "; "
	givenBack      = "given back"
)

// LeaseBegun returns the reason of a receive.
func LeaseBegun(worker string, length time.Duration) string {
	return "received by " + worker + leaseSeparator + "leased for " + length.String()
}

// LeaseChanged returns the reason after a worker has changed the remaining time of its lease. SQS uses the same call to
// extend a lease and to give an event back with a delay, so the reason has to mention both.
func LeaseChanged(reason string, length time.Duration) string {
	received := reason[:max(0, strings.LastIndex(reason, leaseSeparator))] + leaseSeparator
	if length == 0 {
		return received + givenBack
	}
	return received + "extended or given back for " + length.String()
}

// LeaseEnded returns the reason once the lease is over without an acknowledgement.
func LeaseEnded(reason string) string {
	if strings.HasSuffix(reason, givenBack) {
		return reason
	}
	return reason + ", and the lease ran out"
}
