package retention

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/node/storage/logread"
)

const (
	carryList   = 256  // runs asked for at a time
	carryEvents = 4096 // in one command
)

// CarrySizes lowers the limits of carrying. A zero field keeps its limit. Only tests set them, so that a few events cross
// these boundaries.
type CarrySizes struct {
	List   int // at most carryList
	Events int // at most carryEvents
}

// neededBelow returns the next ranges to carry in order to raise the floor to index.
func (k *LogKeeper) neededBelow(index uint64) []fsm.Needed {
	return k.Machine.NeededBelow(index, cmp.Or(k.CarrySizes.List, carryList))
}

// carryBytes limits the events in one command, before compression; one event may be larger. An entry that does not fit
// leaves the rest of its segment empty, so in small segments large commands would make the log grow.
func (k *LogKeeper) carryBytes() int { return int(min(max(k.SegmentBytes/16, 64<<10), 1<<20)) }

// carry continues the current pass as far as the budget allows.
func (k *LogKeeper) carry(ctx context.Context) error {
	for k.budget > 0 && k.Cluster.IsLeader() {
		list := k.neededBelow(k.pass)
		if len(list) == 0 {
			if k.passEnd > 0 {
				return k.endStep(ctx)
			}
			k.Logger.Info("finished carrying old events", "to", k.pass, "floor", k.Machine.Floor())
			k.pass = 0
			return nil
		}

		moved, err := k.carryRanges(ctx, list)
		if err != nil {
			return err
		}
		if moved == 0 { // resolved meanwhile, or nothing more may be carried
			k.pass = 0
			return nil
		}
	}
	return nil
}

// carryRanges carries as much of the list as the budget allows, and returns the number of events moved.
func (k *LogKeeper) carryRanges(ctx context.Context, list []fsm.Needed) (moved uint64, err error) {
	g := &proposals{keeper: k, limit: k.carryBytes()}
	for i := 0; i < len(list) && k.budget > 0 && err == nil; i++ {
		err = k.carryRun(ctx, g, list[i])
	}
	err = errors.Join(err, g.wait())
	return g.moved.Load(), err
}

// proposals runs small commands at the same time, so that they share log entries. A filter leaves many short
// ranges, and each would otherwise take an fsync and a block of the log.
type proposals struct {
	keeper  *LogKeeper
	running errgroup.Group
	bytes   int // of the running commands
	limit   int // of bytes
	moved   atomic.Uint64
}

// addCarry is add for a carry command.
func (g *proposals) addCarry(ctx context.Context, c command.Carry, bytes int) error {
	return g.add(ctx, c, bytes, func() {
		n := command.CountSpans(c.Spans)
		g.moved.Add(n)
		if m := g.keeper.metrics; m != nil {
			m.carried.Add(float64(n))
			m.carriedBytes.Add(float64(bytes))
		}
	})
}

// add starts a command with events of the given size, and calls accepted if it takes effect. It waits at the limit.
func (g *proposals) add(ctx context.Context, c command.Command, bytes int, accepted func()) error {
	g.running.Go(func() error {
		status, err := g.keeper.propose(ctx, c)
		if err == nil && status == command.OK {
			accepted()
		}
		return err
	})

	g.bytes += bytes
	if g.bytes < g.limit {
		return nil
	}
	return g.wait()
}

func (g *proposals) wait() error {
	g.bytes = 0
	return g.running.Wait()
}

// carryRun proposes one range in size-limited commands.
func (k *LogKeeper) carryRun(ctx context.Context, g *proposals, x fsm.Needed) error {
	p := piece{keeper: k, group: g, ctx: ctx, next: x}
	applied, _ := k.Machine.Applied()
	err := k.Reader.Numbered(ctx, x.ChannelIndex, x.First, applied, nil, func(n logread.Numbered) bool {
		return p.add(n) && n.Seq < x.Last
	})

	// The events may have been resolved, or carried by another leader, while they were being read.
	var gone *logread.GoneError
	if errors.As(err, &gone) || errors.Is(err, logread.ErrMoved) {
		return nil
	}

	err = cmp.Or(err, p.err)
	if err == nil {
		err = p.flush()
	}
	if err != nil {
		return fmt.Errorf("carry %d to %d of channel %d: %w", x.First, x.Last, x.ChannelIndex, err)
	}
	return nil
}

// piece gathers the events of one carry command.
type piece struct {
	keeper *LogKeeper
	ctx    context.Context
	next   fsm.Needed // First is that of the command being gathered
	joiner event.Joiner
	spans  []command.Span
	group  *proposals
	err    error
}

// add takes the next event of the run, and reports whether another may follow.
func (p *piece) add(n logread.Numbered) bool {
	size := int(n.Request.Envelope(n.I).Length)
	full := p.joiner.Len() >= cmp.Or(p.keeper.CarrySizes.Events, carryEvents)
	tooLarge := p.joiner.Len() > 0 && p.joiner.Bytes()+size > p.keeper.carryBytes()
	if full || tooLarge {
		if p.err = p.flush(); p.err != nil || p.keeper.budget <= 0 {
			return false
		}
	}

	if !p.keeper.Machine.NeedsPayload(p.next.ChannelIndex, n.Seq) { // its batch needs only its position
		p.joiner.AddErased()
	} else if p.err = p.joiner.Add(n.Request.Request, n.I); p.err != nil {
		return false
	}

	at := n.Position()
	stamp := n.Request.StampOf(n.I)
	i := len(p.spans) - 1
	extendsSpan := i >= 0 && p.spans[i].Index == at.Index && p.spans[i].Ordinal+p.spans[i].Count == at.Ordinal
	if extendsSpan {
		p.spans[i].Count++
	} else {
		p.spans = append(p.spans, command.Span{Position: at, Count: 1, Stamp: stamp})
	}
	return true
}

// flush proposes the collected events.
func (p *piece) flush() error {
	n := uint64(p.joiner.Len())
	if n == 0 {
		return nil
	}

	err := p.group.addCarry(p.ctx, command.Carry{
		ChannelIndex: p.next.ChannelIndex,
		First:        p.next.First,
		Old:          p.next.Location,
		Spans:        p.spans,
		Body:         p.joiner.Encode(p.next.ChannelIndex),
	}, p.joiner.Bytes())

	p.keeper.budget -= int64(p.joiner.Bytes()) + 256
	p.next.First += n
	p.joiner.Reset()
	p.spans = nil
	return err
}
