package command

import "penstock/fsm/internal/wire"

// RestoreBegin starts the restore of a deleted channel (docs/internals/design/backup.md#restoring-one-channel). It creates the
// channel from Spec, unless a channel of that name exists, which then keeps its own spec. Repeating it has no effect.
// Its result is a ChannelResult.
//
// With a zero ID it only reserves the name while the backup is being read, and Spec is that of a placeholder.
type RestoreBegin struct {
	Spec []byte
	// ID names the moment of the backup.
	ID [16]byte
	// Total is the number of copies that will follow.
	Total uint64
	// AllowReorder lets an ordered channel take new events before it has all copies.
	AllowReorder bool
	// Paused names the emitters that start paused, if the command creates the channel.
	Paused []string
	// Release ends the reservation of an existing channel instead. It has no effect on a placeholder, or once the
	// copying has begun.
	Release bool
}

// Kind implements Command.
func (RestoreBegin) Kind() Kind { return KindRestoreBegin }

// Append appends | spec s | id [16] | total n | allow reorder b | count n | { paused emitter s } | release b |.
// The last field is left out unless it is set.
func (c RestoreBegin) Append(dst []byte) []byte {
	dst = wire.AppendBytes(head(dst, KindRestoreBegin), c.Spec)
	dst = append(dst, c.ID[:]...)
	dst = wire.AppendUint(dst, c.Total)
	dst = wire.AppendBool(dst, c.AllowReorder)

	dst = wire.AppendUint(dst, uint64(len(c.Paused)))
	for _, name := range c.Paused {
		dst = wire.AppendString(dst, name)
	}

	if c.Release {
		dst = wire.AppendBool(dst, true)
	}
	return dst
}

func decodeRestoreBegin(r *wire.Reader) Command {
	c := RestoreBegin{Spec: r.Bytes()}
	copy(c.ID[:], r.Raw(len(c.ID)))
	c.Total = r.Uint()
	c.AllowReorder = r.Bool()

	for range r.Count(1) {
		c.Paused = append(c.Paused, string(r.Bytes()))
	}

	if r.Len() > 0 {
		if c.Release = r.Bool(); !c.Release {
			r.Fail("a release that is not set")
		}
	}
	return c
}

// RestoreRequest adds the next copies of a restore, and advances its progress in the same step. It is valid only if
// exactly Offset copies were added before, so a retry has no effect. Its result is a RequestResult, with VersionMismatch
// if it is not valid.
type RestoreRequest struct {
	ID     [16]byte
	Offset uint64
	Body   []byte // a request; it is the end of the encoded command
}

// Kind implements Command.
func (RestoreRequest) Kind() Kind { return KindRestoreRequest }

// Append appends | id [16] | offset n | a request, up to the end |.
func (c RestoreRequest) Append(dst []byte) []byte {
	dst = append(head(dst, KindRestoreRequest), c.ID[:]...)
	dst = wire.AppendUint(dst, c.Offset)
	return append(dst, c.Body...)
}

func decodeRestoreRequest(r *wire.Reader) Command {
	var c RestoreRequest
	copy(c.ID[:], r.Raw(len(c.ID)))
	c.Offset = r.Uint()
	c.Body = r.Rest()
	return c
}
