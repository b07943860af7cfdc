// Package command encodes log entries, the commands in them, and the state machine's results. See
// docs/internals/format/command.md for the formats.
//
// Every released format stays readable. Kinds have fixed numbers and their own version byte, and each version
// has a fixture in testdata/format. Any change needs a new version, which nodes propose only once the
// cluster's feature level allows it. An unknown kind or version yields ErrUnknown. The process must then
// exit, because skipping a command would make nodes diverge (DESIGN 4.16).
//
// Decoders never panic, and their allocations are bounded by the input size. Decoded byte slices alias the
// input. The package does no I/O, reads no clock and keeps no state.
package command

import (
	"errors"

	"penstock/fsm/internal/wire"
)

// ErrUnknown reports a kind or version unknown to this binary. The process must exit.
var ErrUnknown = errors.New("unknown command kind or version: this binary is too old for the log")

// ErrMalformed is wrapped by all other decoding errors.
var ErrMalformed = wire.ErrCorrupt

// Bounds of names and other short texts in commands, in bytes. Decoding refuses longer ones.
const (
	maxName = 256
	maxText = 1024
)

// Kind identifies the type of a command.
type Kind uint8

// The command kinds. The numbers never change. 0 is invalid, so zeroed bytes never decode as a command.
const (
	KindClusterInit   Kind = 1
	KindRequest       Kind = 2
	KindChannelPut    Kind = 3
	KindChannelDelete Kind = 4
	KindTick          Kind = 5
	KindAssign        Kind = 6
	KindOutcomes      Kind = 7
	KindCarry         Kind = 8
	KindAuditIntent   Kind = 9
	KindAuditOutcome  Kind = 10
	KindFeature       Kind = 11
	KindEmitterPause  Kind = 12
	KindReplayClaim   Kind = 13
	KindReplayRelease Kind = 14
	KindDiscard       Kind = 15
	KindYield         Kind = 16
	KindHandover      Kind = 17
	KindDedupBound    Kind = 18
	KindJobStart      Kind = 19
	KindJobControl    Kind = 20
	KindJobProgress   Kind = 21
	KindSourceRequest Kind = 22
	KindSourceForget  Kind = 23
	KindVerdicts      Kind = 24

	lastKind = KindVerdicts
)

var kindNames = [...]string{
	KindClusterInit: "cluster-init", KindRequest: "batch", KindChannelPut: "channel-put", KindChannelDelete: "channel-delete",
	KindTick: "tick", KindAssign: "assign", KindOutcomes: "outcomes", KindCarry: "carry", KindAuditIntent: "audit-intent",
	KindAuditOutcome: "audit-outcome", KindFeature: "feature", KindEmitterPause: "emitter-pause",
	KindReplayClaim: "replay-claim", KindReplayRelease: "replay-release", KindDiscard: "discard", KindYield: "yield",
	KindHandover: "handover", KindDedupBound: "dedup-bound",
	KindJobStart: "job-start", KindJobControl: "job-control", KindJobProgress: "job-progress",
	KindSourceRequest: "source-batch", KindSourceForget: "source-forget", KindVerdicts: "verdicts",
}

// String returns the name used in docs/internals/format/command.md.
func (k Kind) String() string {
	if int(k) < len(kindNames) && kindNames[k] != "" {
		return kindNames[k]
	}
	return "unknown"
}
