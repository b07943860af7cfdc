package audit

import (
	"fmt"
	"slices"
	"strings"

	"penstock/fsm"
)

// EventPrefix marks the targets that are events. A producer chooses an event's id, so it could otherwise pass for a channel.
const EventPrefix = "event:"

// EventTarget returns the target for an event's id, which it shortens so that fifty of them make a small record.
func EventTarget(id string) string { return fmt.Sprintf("%s%.128s", EventPrefix, id) }

// Filter selects records. An empty field matches all.
type Filter struct {
	Actor, Result string
	// Target is one of a record's targets. The name of a channel also matches CHANNEL/EMITTER and CHANNEL/SOURCE.
	Target string
}

// Matches implements fsm.AuditQuery.Match.
func (f Filter) Matches(r *fsm.AuditRecord) bool {
	if (f.Actor != "" && r.Actor != f.Actor) || (f.Result != "" && r.Result != f.Result) {
		return false
	}

	// A record has only the start of a long id.
	if id, isEvent := strings.CutPrefix(f.Target, EventPrefix); isEvent {
		f.Target = EventTarget(id)
	}
	return f.Target == "" || slices.ContainsFunc(targetsIn(r.Action, r.Targets), func(target string) bool {
		rest, ok := strings.CutPrefix(target, f.Target)
		return ok && (rest == "" || rest[0] == '/')
	})
}
