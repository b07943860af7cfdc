package spec

import (
	"cmp"
	"slices"
	"time"
)

// defaultLateAfter outlasts seven retries with the default backoff, and a restart of every node.
const defaultLateAfter = Duration(3 * time.Minute)

// LateLimit returns how long a due event may wait before the emitter is behind.
func (e *Emitter) LateLimit() time.Duration { return cmp.Or(e.LateAfter, defaultLateAfter).Duration() }

// The values of accept_warnings.
const (
	WarningLocalFiles = "local-files" // the only copy of the files is in a node's data directory or a temporary one
	WarningNoMatch    = "no-match"    // the types or the filter match no recent event
	WarningRepeats    = "repeats"     // an emitter routinely needs more than one attempt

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
