package audit

import (
	"fmt"
	"slices"
	"strings"
	"unicode"

	"penstock/fsm"
)

// EventPrefix marks the targets that are events. A producer chooses an event's id, so it could otherwise pass for a channel.
const EventPrefix = "event:"

// EventTarget returns the target for an event's id, which it shortens so that fifty of them make a small record.
func EventTarget(id string) string { return fmt.Sprintf("%s%.128s", EventPrefix, id) }

// Filter selects records by what a user has typed. An empty field matches all, and spaces around a value don't count.
type Filter struct {
	// Action is a name, a prefix such as dlq.*, or a word such as pause.
	Action        string
	Actor, Result string
	// Target is one of a record's targets, or a prefix such as eu-*. The name of a channel also matches CHANNEL/EMITTER and
	// CHANNEL/SOURCE.
	Target string
}

// Matcher returns the function for fsm.AuditQuery.Match.
func (f Filter) Matcher() func(*fsm.AuditRecord) bool {
	action, target := actionPatternOf(f.Action), targetPatternOf(f.Target)
	actor, result := strings.TrimSpace(f.Actor), strings.TrimSpace(f.Result)

	return func(r *fsm.AuditRecord) bool {
		return (actor == "" || r.Actor == actor || r.Actor == f.Actor) &&
			(result == "" || r.Result == result) &&
			action.matches(r.Action) &&
			(target.name == "" || slices.ContainsFunc(targetsIn(r.Action, r.Targets), target.matches))
	}
}

type targetPattern struct {
	name  string // without stray spaces
	typed string // as a record would have it, because an event's id may end with a space
}

func targetPatternOf(typed string) targetPattern {
	// A record has only the start of a long id.
	if id, isEvent := strings.CutPrefix(strings.TrimLeftFunc(typed, unicode.IsSpace), EventPrefix); isEvent {
		return targetPattern{EventTarget(strings.TrimSpace(id)), EventTarget(id)}
	}

	// The console shows an emitter as "orders / billing", and no name has a space.
	name := strings.Join(strings.Fields(typed), "")
	return targetPattern{name, name}
}

func (p targetPattern) matches(target string) bool {
	// Without this, the prefix of a channel's name could match every event.
	if strings.HasPrefix(target, EventPrefix) != strings.HasPrefix(p.name, EventPrefix) {
		return false
	}
	if prefix, ok := strings.CutSuffix(p.name, "*"); ok {
		return strings.HasPrefix(target, prefix)
	}

	rest, ok := strings.CutPrefix(target, p.name)
	return target == p.typed || (ok && (rest == "" || rest[0] == '/'))
}
