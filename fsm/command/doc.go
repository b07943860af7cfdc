// Package command encodes log entries, the commands in them, and the state machine's results. See
// docs/internals/format/command.md for the formats. [Commit] is the one way to commit a command.
//
// Every released format stays readable. Kinds have fixed numbers, and each has a fixture in testdata/format. An unknown
// kind or version yields ErrUnknown. The process must then exit, because skipping a command would make nodes diverge
// (docs/internals/design/membership.md#versions-and-feature-levels). An unknown field is only ErrMalformed, so a released
// command never changes. It gets a successor of a new kind, which nodes propose once the cluster's feature level allows it.
//
// Decoders never panic, and their allocations are bounded by the input size. Decoded byte slices alias the
// input. The package does no I/O itself, reads no clock and keeps no state.
package command

import (
	"errors"

	"penstock/fsm/internal/wire"
)

// ErrUnknown reports a kind or version unknown to this binary. The process must exit.
var ErrUnknown = errors.New("this data needs a newer version of Penstock")

// ErrMalformed is wrapped by all other decoding errors.
var ErrMalformed = wire.ErrCorrupt

// Bounds of names and other short texts in commands, in bytes. Decoding rejects longer ones.
const (
	maxName = 256
	maxText = 1024
)
