package fsm

import (
	"penstock/fsm/command"
	"penstock/fsm/internal/wire"
)

// Gap is a place where a source may have missed records. The zero value is no gap.
//
// The gap is in the replicated state, because its signs can vanish: a restored server soon grows past the checkpoint,
// and the next process would then notice nothing.
//
//	none --SourceGap--> open --GapDecision with Skip--> skipping --the next batch--> none
//	                      \----GapDecision without Skip, also while skipping-------> none
//
// A changed spec takes a skip back.
type Gap struct {
	Open     bool // the source commits nothing until an operator decides
	Skipping bool // an operator has accepted the loss
	FoundAt  int64
	// Text is the plugin's message. It may quote a record, so only consumers may read it.
	Text string
}

func (s *state) openGap(c command.SourceGap) command.PlainResult {
	x := s.sources.at(c.Source)
	switch {
	case x == nil || !x.active:
		return command.PlainResult{Status: command.NoSuchEmitter}
	case x.epoch != c.Epoch:
		return command.PlainResult{Status: command.StaleEpoch}
	case x.revision != c.Revision:
		return command.PlainResult{Status: command.VersionMismatch}
	}

	s.changeGap(x, Gap{Open: true, FoundAt: s.stamp, Text: c.Text})
	return command.PlainResult{Status: command.OK}
}

func (s *state) decideGap(c command.GapDecision) command.PlainResult {
	x := s.sources.at(c.Source)
	switch {
	case x == nil || !x.active:
		return command.PlainResult{Status: command.NoSuchEmitter}
	case x.revision != c.Revision || x.gap == Gap{}:
		return command.PlainResult{Status: command.VersionMismatch}
	case c.Skip:
		s.changeGap(x, Gap{Skipping: true, FoundAt: x.gap.FoundAt, Text: x.gap.Text})
	default:
		s.changeGap(x, Gap{})
	}
	return command.PlainResult{Status: command.OK}
}

// changeGap begins a new revision, so that the owner starts the source anew.
func (s *state) changeGap(x *source, g Gap) {
	s.setGap(x, g)
	x.revision++
	s.markSourceDirty(x)
}

func (s *state) setGap(x *source, g Gap) {
	if x.gap != g {
		x.gap = g
		s.markDirty(rowKey(tableGaps, x.index))
	}
}

// appendGap encodes the gap of a source, while it has one.
//
//	key    source
//	value  skipping b, found at z, text s
func appendGap(dst []byte, s *state, id rowID) ([]byte, bool) {
	x := s.sources.at(id.nums[0])
	if x == nil || x.gap == (Gap{}) {
		return dst, false
	}
	return wire.AppendString(wire.AppendInt(wire.AppendBool(dst, x.gap.Skipping), x.gap.FoundAt), x.gap.Text), true
}

func readGap(s *state, id rowID, r *wire.Reader) {
	x := s.sources.at(id.nums[0])
	if x == nil {
		r.Fail("the source is missing")
		return
	}

	skipping := r.Bool()
	x.gap = Gap{Open: !skipping, Skipping: skipping, FoundAt: r.Int(), Text: r.String(command.MaxGapBytes)}
}
