package audit

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm"
)

func TestAnEventIsFoundByItsWholeIDHoweverLong(t *testing.T) {
	id := strings.Repeat("x", 200)
	record := &fsm.AuditRecord{Action: "dlq.replay", Targets: []string{"c/e", EventTarget(id)}}

	require.True(t, Filter{Target: EventPrefix + id}.Matcher()(record))
	require.False(t, Filter{Target: EventPrefix + "x"}.Matcher()(record))
}

func TestAnActionIsFoundByItsNameAPrefixOrAWord(t *testing.T) {
	for typed, want := range map[string]string{
		"cluster.backup":  "cluster.backup",
		" Emitter pause ": "emitter.pause",
		"dlq.*":           "dlq.discard dlq.export dlq.replay",
		"dlq":             "dlq.discard dlq.export dlq.replay",
		"pause":           "emitter.pause job.pause source.pause",
		"*.pause":         "emitter.pause job.pause source.pause",
		"replay":          "dlq.replay job.start",
		"dlq.replay":      "dlq.replay",
		"paus":            "",
	} {
		matches := Filter{Action: typed}.Matcher()
		got := slices.DeleteFunc(slices.Clone(actions), func(action string) bool { return !matches(&fsm.AuditRecord{Action: action}) })
		require.Equal(t, want, strings.Join(got, " "), typed)
	}
}

func TestATargetIsFoundAsPeopleTypeIt(t *testing.T) {
	record := &fsm.AuditRecord{Action: "dlq.replay", Targets: []string{"growth.email/send", EventTarget("a b ")}}
	for typed, want := range map[string]bool{
		"growth.email ": true, "growth.*": true, "growth.email / send": true, "growth.email/*": true, "event:a b ": true, "event:a*": true,
		"growth": false, "send": false, "e*": false, "event:ab": false,
	} {
		require.Equal(t, want, Filter{Target: typed}.Matcher()(record), typed)
	}
}
