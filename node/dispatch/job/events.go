package job

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"penstock/event"
	"penstock/fsm"
	"penstock/internal/filter"
	"penstock/internal/spec"
	"penstock/node/storage/logread"
)

// readEvents passes every remaining event of the job's range to c, as selected, skipped or gone.
func (s *Service) readEvents(ctx context.Context, j *fsm.Job, c *cutter) error {
	wanted, err := filter.Compile(spec.Selection{Types: j.Types, Filter: j.Filter})
	if err != nil {
		return fmt.Errorf("compile the emitter's filter: %w", err)
	}
	for next := j.Next; next <= j.Last && !c.stopped; {
		var failed error
		applied, _ := s.deps.Machine.Applied()
		err := s.history.Numbered(ctx, j.ChannelIndex, next, applied, nil, func(n logread.Numbered) bool {
			var it item
			if it, failed = itemOf(n.Item, n.Seq); failed != nil {
				return false
			}
			if selects(j, wanted, n, &it) {
				c.add(it)
			} else {
				c.skip(n.Seq, 1)
			}
			next = n.Seq + 1
			return next <= j.Last && !c.stopped
		})
		if next > j.Last || c.stopped {
			break
		}
		resume := min(s.deps.Machine.SeqFrom(j.ChannelIndex, s.readableFrom(err)), j.Last+1)
		if resume <= next {
			return fmt.Errorf("read sequence number %d: %w", next, cmp.Or(failed, err, errors.New("the log ends before it")))
		}
		c.open.results.Gone += resume - next
		next = resume
		c.cut(next)
	}
	return nil
}

// selects must depend only on the job and the event, because every owner has to cut the same batches.
func selects(j *fsm.Job, wanted *filter.Filter, n logread.Numbered, it *item) bool {
	poison := n.Request.Envelope(n.I).Flags&event.FlagPoison != 0
	if poison || it.accepted < j.Since || it.Position.Index < j.FromIndex || !j.SelectsType(it.Event.Type) {
		return false
	}
	verdict, _ := wanted.Match(filter.NewInput(it.Event))
	return verdict == filter.Match
}

// readableFrom returns the index below which it is pointless to repeat a failed read.
func (s *Service) readableFrom(err error) uint64 {
	if gone, ok := errors.AsType[*logread.GoneError](err); ok {
		return gone.First
	}
	if lost, ok := errors.AsType[*logread.LostError](err); ok {
		return lost.Index + 1
	}
	return s.deps.Machine.Horizon()
}
