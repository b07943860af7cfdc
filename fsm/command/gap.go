package command

import "penstock/fsm/internal/wire"

// MaxGapBytes bounds the text of a SourceGap.
const MaxGapBytes = 2048

// SourceGap stops a source before a place where records may be missing. Its owner proposes it. It is valid only in the
// epoch and revision in which the plugin found the gap, so a former owner stops nothing, and a duplicate has no effect.
type SourceGap struct {
	Source          uint64 // creation index
	Epoch, Revision uint64
	Text            string // the plugin's words, without secrets
}

// GapDecision is an operator's decision about the gap of a source. The source starts again.
type GapDecision struct {
	Source   uint64 // creation index
	Revision uint64 // the revision with the gap
	Skip     bool   // the source passes the gap; otherwise it checks again
}

// Kind implements Command.
func (SourceGap) Kind() Kind   { return KindSourceGap }
func (GapDecision) Kind() Kind { return KindGapDecision }

// Append appends | source n | epoch n | revision n | text s |.
func (c SourceGap) Append(dst []byte) []byte {
	dst = wire.AppendUint(wire.AppendUint(head(dst, KindSourceGap), c.Source), c.Epoch)
	return wire.AppendString(wire.AppendUint(dst, c.Revision), c.Text)
}

func decodeSourceGap(r *wire.Reader) Command {
	return SourceGap{Source: r.Uint(), Epoch: r.Uint(), Revision: r.Uint(), Text: r.String(MaxGapBytes)}
}

// Append appends | source n | revision n | skip b |.
func (c GapDecision) Append(dst []byte) []byte {
	return wire.AppendBool(wire.AppendUint(wire.AppendUint(head(dst, KindGapDecision), c.Source), c.Revision), c.Skip)
}

func decodeGapDecision(r *wire.Reader) Command {
	return GapDecision{Source: r.Uint(), Revision: r.Uint(), Skip: r.Bool()}
}
