package command

import "penstock/fsm/internal/wire"

// Kind identifies the type of a command.
type Kind uint8

// The command kinds. The numbers never change. 0 is invalid, so zeroed bytes never decode as a command.
const (
	KindClusterInit    Kind = 1
	KindRequest        Kind = 2
	KindChannelPut     Kind = 3
	KindChannelDelete  Kind = 4
	KindTick           Kind = 5
	KindAssign         Kind = 6
	KindOutcomes       Kind = 7
	KindCarry          Kind = 8
	KindAuditIntent    Kind = 9
	KindAuditOutcome   Kind = 10
	KindFeature        Kind = 11
	KindEmitterPause   Kind = 12
	KindReplayClaim    Kind = 13
	KindReplayRelease  Kind = 14
	KindDiscard        Kind = 15
	KindYield          Kind = 16
	KindHandover       Kind = 17
	KindDedupBound     Kind = 18
	KindJobStart       Kind = 19
	KindJobControl     Kind = 20
	KindJobProgress    Kind = 21
	KindSourceRequest  Kind = 22
	KindSourceForget   Kind = 23
	KindVerdicts       Kind = 24
	KindRemovedNodes   Kind = 25
	KindSourceGap      Kind = 26
	KindGapDecision    Kind = 27
	KindPurge          Kind = 28
	KindJobMove        Kind = 29
	KindCalendar       Kind = 30
	KindCancel         Kind = 31
	KindRestoreBegin   Kind = 32
	KindRestoreRequest Kind = 33
	KindJobSteps       Kind = 34
	KindJobStartWith   Kind = 35
	KindWithdraw       Kind = 36
	KindPurgeEvents    Kind = 37
	KindPreserve       Kind = 38
	KindCheckedPut     Kind = 39
	KindOffsetGuard    Kind = 40
	KindOffsetRelease  Kind = 41
	KindTimeline       Kind = 42
	KindHold           Kind = 43

	LastKind Kind = iota // the number of lines above
)

// kinds has one line for each kind.
var kinds = [LastKind + 1]struct {
	name   string
	decode func(*wire.Reader) Command
}{
	KindClusterInit:    {"cluster-init", decodeClusterInit},
	KindRequest:        {"request", decodeRequest},
	KindChannelPut:     {"channel-put", decodeChannelPut},
	KindChannelDelete:  {"channel-delete", decodeChannelDelete},
	KindTick:           {"tick", decodeTick},
	KindAssign:         {"assign", decodeAssign},
	KindOutcomes:       {"outcomes", decodeOutcomes},
	KindCarry:          {"carry", decodeCarry},
	KindAuditIntent:    {"audit-intent", decodeAuditIntent},
	KindAuditOutcome:   {"audit-outcome", decodeAuditOutcome},
	KindFeature:        {"feature", decodeFeature},
	KindEmitterPause:   {"emitter-pause", decodeEmitterPause},
	KindReplayClaim:    {"replay-claim", decodeReplayClaim},
	KindReplayRelease:  {"replay-release", decodeReplayRelease},
	KindDiscard:        {"discard", decodeDiscard},
	KindYield:          {"yield", decodeYield},
	KindHandover:       {"handover", decodeHandover},
	KindDedupBound:     {"dedup-bound", decodeDedupBound},
	KindJobStart:       {"job-start", decodeJobStart},
	KindJobControl:     {"job-control", decodeJobControl},
	KindJobProgress:    {"job-progress", decodeJobProgress},
	KindSourceRequest:  {"source-request", decodeSourceRequest},
	KindSourceForget:   {"source-forget", decodeSourceForget},
	KindVerdicts:       {"verdicts", decodeVerdicts},
	KindRemovedNodes:   {"removed-nodes", decodeRemovedNodes},
	KindSourceGap:      {"source-gap", decodeSourceGap},
	KindGapDecision:    {"gap-decision", decodeGapDecision},
	KindPurge:          {"purge", decodePurge},
	KindJobMove:        {"job-move", decodeJobMove},
	KindCalendar:       {"calendar", decodeCalendar},
	KindCancel:         {"cancel", decodeCancel},
	KindRestoreBegin:   {"restore-begin", decodeRestoreBegin},
	KindRestoreRequest: {"restore-request", decodeRestoreRequest},
	KindJobSteps:       {"job-steps", decodeJobSteps},
	KindJobStartWith:   {"job-start-with", decodeJobStartWith},
	KindWithdraw:       {"withdraw", decodeWithdraw},
	KindPurgeEvents:    {"purge-events", decodePurgeEvents},
	KindPreserve:       {"preserve", decodePreserve},
	KindCheckedPut:     {"checked-put", decodeCheckedPut},
	KindOffsetGuard:    {"offset-guard", decodeOffsetGuard},
	KindOffsetRelease:  {"offset-release", decodeOffsetRelease},
	KindTimeline:       {"timeline", decodeTimeline},
	KindHold:           {"hold", decodeHold},
}

// String returns the name used in docs/internals/format/command.md.
func (k Kind) String() string {
	if k <= LastKind && kinds[k].name != "" {
		return kinds[k].name
	}
	return "unknown"
}
