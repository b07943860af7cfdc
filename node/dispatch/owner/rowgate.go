package owner

import (
	"fmt"
	"slices"
	"sync"

	"penstock/emit"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/node/storage/retention"
)

// RowGate keeps the state that this node's emitters commit for failed deliveries within dead_letter.max_open. It is safe
// for concurrent use.
type RowGate struct {
	machine *fsm.Machine
	maxOpen int64

	mu      sync.Mutex
	written []*write // on the volume or on their way there, and not yet in the applied state
}

// write is a group of dead letters. The outcome of the last one is committed last.
type write struct {
	delivery.EmitterRef
	epoch, last uint64
	letters     int64
}

// NewRowGate returns a gate for all emitters of a node.
func NewRowGate(m *fsm.Machine, maxOpen int64) *RowGate {
	return &RowGate{machine: m, maxOpen: maxOpen}
}

// admit calls store if the letters, which are all of one emitter, fit their channel's quota. A nil gate admits all.
func (g *RowGate) admit(letters []emit.DeadLetter, store func() error) error {
	if g == nil || len(letters) == 0 {
		return store()
	}

	last := &letters[len(letters)-1]
	w := &write{EmitterRef: last.EmitterRef, epoch: last.Epoch, last: last.Seq, letters: int64(len(letters))}
	if err := g.reserve(w); err != nil {
		return err
	}

	err := store()
	if err != nil {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.written = slices.DeleteFunc(g.written, func(x *write) bool { return x == w })
	}
	return err
}

// reserve counts a write against the channel's quota of open dead letters, or returns an error if it does not fit.
func (g *RowGate) reserve(next *write) error {
	g.mu.Lock()
	defer g.mu.Unlock()

	// Drop the finished writes before counting. A write that is applied in between is then counted twice instead of being
	// missed.
	g.written = slices.DeleteFunc(g.written, func(w *write) bool {
		e, ok := g.machine.Emitter(w.EmitterRef)
		retried := w.EmitterRef == next.EmitterRef && w.last == next.last
		return !ok || e.Epoch != w.epoch || retried || g.machine.Resolved(w.EmitterRef, w.last)
	})

	ch, _ := g.machine.ChannelByIndex(next.ChannelIndex)
	own, all := g.machine.FailureCountsOf(next.ChannelIndex)
	use := retention.LetterUse(own, all, g.maxOpen)
	owners := g.owners(ch)
	for _, w := range g.written {
		if w.ChannelIndex == next.ChannelIndex {
			use.Own += w.letters * owners
			use.Used += w.letters * owners
		} else {
			use.Used += w.letters
		}
	}

	if !use.Fits(next.letters*owners) && (use.Used > 0 || next.letters > g.maxOpen) {
		return fmt.Errorf("channel %s has reached its quota of the open dead letters, %d of %d: replay or discard its dead letters, or raise dead_letter.max_open",
			ch.Name, own.Letters, g.maxOpen)
	}
	g.written = append(g.written, next)
	return nil
}

// owners counts the nodes that own emitters of the channel. Each may be writing as much as this one.
func (g *RowGate) owners(ch fsm.ChannelInfo) int64 {
	nodes := map[string]bool{}
	for i := range ch.Spec.Emitters {
		e, _ := g.machine.EmitterNamed(ch.Index, ch.Spec.Emitters[i].Name)
		nodes[e.Owner] = true
	}
	return int64(max(len(nodes), 1))
}

// withinQuota returns the outcomes that may be proposed. It leaves out the first failures of batches while the channel has
// reached its quota of retry rows. The batches stay pending and are retried. Blocking the emitter instead would keep it
// from ever freeing a row. A queue needs every row, so it checks queueDeps.MayLease first.
func (p *proposer) withinQuota(outcomes []emit.Outcome) []emit.Outcome {
	g := p.deps.Rows
	failed := func(o emit.Outcome) bool { return o.Kind == delivery.Failed }
	if g == nil || p.info.Spec.Queue != nil || !slices.ContainsFunc(outcomes, failed) {
		return outcomes
	}

	own, all := g.machine.FailureCountsOf(p.info.ChannelIndex)
	use := retention.RetryUse(own, all, g.maxOpen)
	kept := slices.DeleteFunc(slices.Clone(outcomes), func(o emit.Outcome) bool {
		if !failed(o) {
			return false
		}
		if _, known := g.machine.Retry(p.info.EmitterRef, o.First); known {
			return false
		}
		if !use.Fits(1) {
			return true
		}
		use.Own++
		use.Used++
		return false
	})

	if len(kept) < len(outcomes) && !p.overQuota.Swap(true) {
		p.deps.Logger.Warn("channel has reached its quota of the rows for failed attempts; further batches are retried without one",
			"channel", p.info.Channel, "emitter", p.info.Emitter, "rows", use.Own, "limit", use.Limit)
	}
	if use.Fits(use.Limit / 8) {
		p.overQuota.Store(false)
	}
	return kept
}
