package command

import "penstock/fsm/internal/wire"

// Hold begins or ends the hold of the whole cluster, during which it accepts no events and sends none. Only the first entry
// after a restore or a recovery begins one, so a proposal can only end it.
type Hold struct {
	Held bool
}

// Kind implements Command.
func (Hold) Kind() Kind { return KindHold }

// Append appends | held b |.
func (c Hold) Append(dst []byte) []byte { return wire.AppendBool(head(dst, KindHold), c.Held) }

func decodeHold(r *wire.Reader) Command { return Hold{Held: r.Bool()} }
