package explain

import (
	"context"
	"errors"
	"slices"

	"penstock/event"
	"penstock/fsm"
	"penstock/internal/cores"
	"penstock/node/storage/logread"
)

// found is an event located by the dedup table or by a scan.
type found struct {
	channel fsm.ChannelInfo
	pos     event.Position
	seq     uint64
	stamp   int64
	event   event.Event
	// readable means that event and stamp are set.
	readable bool
}

// locate finds the events with the id. complete is false when the deadline came first.
func (s *Service) locate(ctx context.Context, w wanted) (out []found, complete bool, err error) {
	if out = s.locateMessage(ctx, w.id); len(out) > 0 {
		return out, true, nil
	}
	if out, complete, err = s.remembered(w); len(out) > 0 || err != nil {
		return out, complete, err
	}
	return s.scanFor(ctx, w)
}

// remembered finds the events that the dedup table has.
func (s *Service) remembered(w wanted) (out []found, complete bool, err error) {
	for _, l := range s.machine.Lookup(w.hash) {
		if len(out) == maxExplained {
			return out, false, nil
		}
		ch, ok := s.machine.ChannelByIndex(l.ChannelIndex)
		if !ok {
			continue
		}
		f := found{channel: ch, pos: l.Position, seq: l.Seq}
		if err := f.read(s.reader); err != nil {
			return nil, false, err
		}
		if f.readable && !w.matches(&f.event) {
			continue
		}
		out = append(out, f)
	}
	return out, true, nil
}

// read loads the event at f's position. f stays unreadable if the log no longer has it.
func (f *found) read(log *logread.Reader) error {
	it, err := log.At(f.channel.Index, f.pos)
	var gone *logread.GoneError
	var lost *logread.LostError
	if errors.As(err, &gone) || errors.As(err, &lost) {
		return nil
	}
	if err != nil {
		return err
	}
	f.event, err = it.Request.Event(it.I)
	f.stamp = it.Request.StampOf(it.I)
	f.readable = err == nil
	return err
}

// tip is a channel's last sequence number at an applied index.
type tip struct {
	channel      fsm.ChannelInfo
	applied, seq uint64
}

// tips returns the tip of every channel by creation index, and the highest applied index among them.
func (s *Service) tips() (byIndex map[uint64]*tip, newest uint64) {
	byIndex = make(map[uint64]*tip)
	for _, ch := range s.machine.Channels() {
		if b, ok := s.machine.LedgerOf(ch.Name); ok {
			byIndex[ch.Index] = &tip{channel: ch, applied: b.AppliedIndex, seq: b.Accepted}
			newest = max(newest, b.AppliedIndex)
		}
	}
	return byIndex, newest
}

// scanFor scans the log backwards. Recent events are the most likely targets, and counting down from the tip
// gives sequence numbers wherever the log starts. The scan stops when ctx ends or after maxExplained events. It
// also stops at a lost entry, because the number of events in it is unknown.
func (s *Service) scanFor(ctx context.Context, w wanted) (out []found, complete bool, err error) {
	tips, index := s.tips()
	first, err := s.reader.First()
	if err != nil {
		return nil, false, err
	}
	for ; index >= first; index-- {
		e, err := s.reader.Step(ctx, index)
		if err != nil && (cores.Step(ctx) != nil || errors.Is(err, logread.ErrNoResponse)) {
			return out, false, nil
		}
		var gone *logread.GoneError
		if errors.As(err, &gone) {
			break // the horizon rose meanwhile
		}
		if err != nil {
			return nil, false, err
		}
		if e.Lost {
			out, _, err = s.scanCarried(ctx, tips, out, first, w)
			return out, false, err
		}
		for _, b := range slices.Backward(e.Requests) {
			t := tips[b.Header().ChannelIndex]
			if t == nil || index > t.applied {
				continue
			}
			for i := b.Len() - 1; i >= 0; i-- {
				if !b.Accepted(i) {
					continue
				}
				seq := t.seq
				t.seq--
				if b.Envelope(i).IDHash != w.hash && !w.webhookID {
					continue
				}
				ev, err := b.Event(i)
				if err != nil {
					return nil, false, err
				}
				if !w.matches(&ev) {
					continue
				}
				out = append(out, found{channel: t.channel, pos: b.Position(i), seq: seq, stamp: b.Stamp, event: ev, readable: true})
				if len(out) == maxExplained {
					return out, false, nil
				}
			}
		}
	}
	return s.scanCarried(ctx, tips, out, first, w)
}

// scanCarried searches the carried events, whose positions are before the start of the log.
func (s *Service) scanCarried(ctx context.Context, tips map[uint64]*tip, out []found, first uint64, w wanted) ([]found, bool, error) {
	for _, t := range tips {
		for seq := uint64(0); ; {
			run, ok := s.machine.Carried(t.channel.Index, seq)
			if !ok || run.Position(run.First).Index >= first {
				break
			}
			if cores.Step(ctx) != nil || len(out) == maxExplained {
				return out, false, nil
			}
			err := s.reader.Numbered(ctx, t.channel.Index, run.First, run.Location, nil, func(n logread.Numbered) bool {
				ev, err := n.Request.Event(n.I)
				if err == nil && w.matches(&ev) && n.Position().Index < first {
					out = append(out, found{channel: t.channel, pos: n.Position(), seq: n.Seq, stamp: n.Request.StampOf(n.I), event: ev, readable: true})
				}
				return n.Seq < run.Last
			})
			var gone *logread.GoneError
			var lost *logread.LostError
			if err != nil && !errors.As(err, &gone) && !errors.As(err, &lost) {
				return out, false, err
			}
			seq = run.Last + 1
		}
	}
	return out, true, nil
}
