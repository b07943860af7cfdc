package spec

import (
	"slices"
	"time"
)

// defaultLateAfter outlasts seven retries with the default backoff, and a restart of every node.
const defaultLateAfter = Duration(3 * time.Minute)

// LateLimit returns how long a due event may wait before the emitter is behind. failing says whether its attempts are
// failing, in which case a long timeout is no reason to wait.
func (e *Emitter) LateLimit(failing bool) time.Duration {
	if e.LateAfter != 0 {
		return e.LateAfter.Duration()
	}

	limit := defaultLateAfter
	if !failing {
		limit = max(limit, e.AttemptTimeout())
	}

	// Events must count as late before they expire, or an outage would leave nothing to report.
	if e.ExpireAfter != 0 {
		limit = min(limit, e.ExpireAfter/2)
	}
	return limit.Duration()
}

// AttemptTimeout returns how long one attempt may take, or 0 for a kind without a timeout.
func (e *Emitter) AttemptTimeout() Duration {
	switch {
	case e.Webhook != nil:
		return e.Webhook.Timeout
	case e.Plugin != nil:
		return e.Plugin.Timeout
	}
	return 0
}

// The values of accept_warnings.
const (
	WarningLocalFiles = "local-files" // the only copy of the files is in a node's data directory or a temporary one
	WarningNoMatch    = "no-match"    // the types or the filter match no recent event
	WarningRepeats    = "repeats"     // an emitter routinely needs more than one attempt

	WarningOddTypes       = "odd-types"       // an entry of a channel's or an emitter's types looks like a slip
	WarningMissingSecrets = "missing-secrets" // no node can use an inbound secret yet

	WarningRejections = "rejections" // a channel keeps rejecting some requests
	WarningDuplicates = "duplicates" // a channel keeps receiving duplicates
	WarningUnrouted   = "unrouted"   // more events than usual reach no emitter
)

// Accepts reports whether the spec's author wants no warning of this kind.
func (c *Channel) Accepts(warning string) bool { return slices.Contains(c.AcceptWarnings, warning) }

// Accepts reports whether the spec's author wants no warning and no finding of this kind.
func (e *Emitter) Accepts(warning string) bool { return slices.Contains(e.AcceptWarnings, warning) }

func (e *Emitter) validateExpectations(p *problems, path string) {
	if e.LateAfter != 0 {
		checkKey(p, path+".late_after", e, &e.LateAfter)
	}
	checkKey(p, path+".accept_warnings", e, &e.AcceptWarnings)
}
