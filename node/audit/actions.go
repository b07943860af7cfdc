package audit

import (
	"fmt"
	"slices"
	"strings"

	"penstock/fsm"
)

// actions lists what the trail can record, including what it records only as a rejection.
var actions = strings.Fields(`
	channel.compare channel.delete channel.put channel.restore channel.restore-cancel channel.restore-finish channel.restore-reserve
	cluster.backup cluster.backup.start cluster.confirm-time cluster.dedup cluster.demote cluster.elect-in-doubt cluster.join
	cluster.promote cluster.recover cluster.remove cluster.replace cluster.restore cluster.resume cluster.snapshot cluster.transfer
	connector.check delayed.cancel delayed.send dlq.discard dlq.export dlq.replay
	emitter.move emitter.pause emitter.purge emitter.resume emitter.retry emitter.test event.cancel
	job.cancel job.end job.pause job.resume job.start offsets.publish offsets.release
	source.pause source.resume source.retry source.skip transform.preview`)

// otherWords has the words by which the console and the command line know some actions.
var otherWords = map[string]string{"job.start": "replay", "emitter.purge": "discard", ChannelPut: "apply"}

// CheckAction returns an error that names the actions if the filter Action can match none of them. The trail counts too, because
// another release may have written to it.
func CheckAction(m *fsm.Machine, typed string) error {
	pattern := actionPatternOf(typed)
	if slices.ContainsFunc(actions, pattern.matches) {
		return nil
	}

	recorded := m.Audit(fsm.AuditQuery{Limit: 1, Match: Filter{Action: typed}.Matcher()})
	if len(recorded) > 0 {
		return nil
	}
	return fmt.Errorf("there is no action %.64q; to find a channel, filter by target, and otherwise use a word such as pause, "+
		"a prefix such as dlq.*, or one of %s", typed, strings.Join(actions, ", "))
}

type actionPattern string

// actionPatternOf also takes "Emitter pause" for emitter.pause, and *.pause for pause.
func actionPatternOf(typed string) actionPattern {
	name := strings.Join(strings.Fields(strings.ToLower(typed)), ".")
	return actionPattern(strings.TrimPrefix(name, "*."))
}

func (p actionPattern) matches(action string) bool {
	pattern := string(p)
	if prefix, ok := strings.CutSuffix(pattern, "*"); ok {
		return strings.HasPrefix(action, prefix)
	}
	if pattern == "" || pattern == action || pattern == otherWords[action] {
		return true
	}

	for word := range strings.SplitSeq(action, ".") {
		if word == pattern || strings.HasPrefix(word, pattern+"-") {
			return true
		}
	}
	return false
}
