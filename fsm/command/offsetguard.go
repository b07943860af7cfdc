package command

import (
	"penstock/event"
	"penstock/fsm/internal/wire"
)

// OffsetGuard keeps producers' offsets from jumping over lost events. It is part of the first entry after a restore or a
// recovery, and is never proposed.
type OffsetGuard struct {
	// At is the stamp of the restore or recovery. The state's own can be much older, because it is that of the backup.
	At int64
}

// OffsetRelease is an operator's decision that a guarded offset may follow its producer's next request.
type OffsetRelease struct {
	Channel           string
	Source, Partition string
	// WholeSource releases all partitions of the source instead, including those that it begins later.
	WholeSource bool
}

// Kind implements Command.
func (OffsetGuard) Kind() Kind   { return KindOffsetGuard }
func (OffsetRelease) Kind() Kind { return KindOffsetRelease }

// Append appends | at z |.
func (c OffsetGuard) Append(dst []byte) []byte {
	return wire.AppendInt(head(dst, KindOffsetGuard), c.At)
}

func decodeOffsetGuard(r *wire.Reader) Command { return OffsetGuard{At: r.Int()} }

// Append appends | channel s | source s | partition s | whole source b |.
func (c OffsetRelease) Append(dst []byte) []byte {
	dst = wire.AppendString(head(dst, KindOffsetRelease), c.Channel)
	dst = wire.AppendString(wire.AppendString(dst, c.Source), c.Partition)
	return wire.AppendBool(dst, c.WholeSource)
}

func decodeOffsetRelease(r *wire.Reader) Command {
	return OffsetRelease{
		Channel:     r.String(maxName),
		Source:      r.String(event.MaxOffsetNameBytes),
		Partition:   r.String(event.MaxOffsetNameBytes),
		WholeSource: r.Bool(),
	}
}
