package explain

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"penstock/event"
	"penstock/fsm"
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

// locate finds the events with the id. complete is false if there may be more. If it finds none, it returns an error.
func (s *Service) locate(ctx context.Context, w wanted) (out []found, complete bool, err error) {
	out = slices.DeleteFunc(s.locateMessage(ctx, w.id), func(f found) bool { return !w.inChannel(f.channel.Index) })
	if len(out) > 0 {
		return out, true, nil
	}

	out, complete, err = s.remembered(w)
	if err != nil {
		return out, complete, err
	}

	out, err = s.addByPosition(ctx, w, out)
	if len(out) > 0 || err != nil {
		return out, complete, err
	}

	scan, err := s.scanFor(ctx, w)
	if err != nil {
		return nil, false, err
	}

	switch {
	case len(scan.events) > 0:
		return scan.events, scan.complete(), nil
	case scan.complete():
		return nil, true, &NotFoundError{Stamp: scan.reached}
	case scan.progress == timeIsUp:
		return nil, false, &NotReachedError{Stamp: scan.nextUntil()}
	}
	return nil, false, ErrUnfinished
}

// nextUntil returns the stamp from which another scan goes on after this one has used its time.
func (s *scan) nextUntil() int64 {
	return roundUp(cmp.Or(s.reached, min(s.until, s.now().UnixNano())), s.until)
}

// roundUp makes a stamp easier to read and to type. It stays below limit, so that the next scan gets further.
func roundUp(stamp, limit int64) int64 {
	for _, unit := range []int64{int64(time.Second), int64(time.Millisecond)} {
		if rounded := (stamp + unit - 1) / unit * unit; rounded < limit {
			return rounded
		}
	}
	return stamp
}

// addByPosition adds the event at a position, if the id has the form INDEX.ORD. A query with a source asks for an id.
func (s *Service) addByPosition(ctx context.Context, w wanted, out []found) ([]found, error) {
	at, err := event.ParsePosition(w.id)
	applied, _ := s.machine.Applied()
	isPosition := err == nil && at.String() == w.id && !at.IsZero()
	if !isPosition || at.Index > applied || w.source != "" {
		return out, nil
	}

	for _, ch := range s.machine.Channels() {
		if !w.inChannel(ch.Index) || at.Index < ch.Index {
			continue
		}

		f := found{channel: ch, pos: at}
		if err := f.read(s.reader); err != nil && !errors.Is(err, logread.ErrNoEvent) {
			return nil, err
		}

		// An event whose id equals its position is found by the search for the id.
		if f.readable && f.event.ID != w.id {
			f.seq, err = s.seqOf(ctx, f)
			return append(out, f), err
		}
	}
	return out, nil
}

// remembered finds the events that the dedup table has.
func (s *Service) remembered(w wanted) (out []found, complete bool, err error) {
	return s.readRemembered(w, s.machine.Lookup(event.IDHashOf(w.id)))
}

// readRemembered returns the wanted events among those that the dedup table has under the hash of an id.
func (s *Service) readRemembered(w wanted, candidates []fsm.Found) (out []found, complete bool, err error) {
	for _, l := range candidates {
		if len(out) == maxExplained {
			return out, false, nil
		}
		ch, ok := s.machine.ChannelByIndex(l.ChannelIndex)
		if !ok || !w.inChannel(ch.Index) {
			continue
		}

		f := found{channel: ch, pos: l.Position, seq: l.Seq}
		if err := f.read(s.reader); err != nil {
			return nil, false, err
		}
		if f.readable && w.matchingID(&f.event) == "" {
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
