package deadletter

import (
	"context"
	"errors"
	"hash/maphash"

	"penstock/event"
	"penstock/fsm"
	"penstock/internal/limit/cores"
	"penstock/node/ingest/intake"
	"penstock/node/storage/logread"
)

// eventMatcher tests the types and order keys of failed events for one goroutine. It reads the log only for events that the
// Catalog doesn't remember.
type eventMatcher struct {
	*Catalog
	ctx  context.Context
	rule *rule
	key  uint64 // the hash of the wanted key, or 0

	channelIndex uint64
	channel      fsm.ChannelInfo
	reader       *logread.Reader // reads in the turns of that channel
	hint         logread.Cursor
}

func (c *Catalog) newMatcher(ctx context.Context, r *rule) *eventMatcher {
	c.forgetResolved()

	m := &eventMatcher{Catalog: c, ctx: ctx, rule: r, reader: c.deps.Reader}
	if r.key != "" {
		m.key = c.hashKey(r.key)
	}
	return m
}

// hashKey never returns 0. Its seed is secret, so that no producer can choose a key that is mistaken for another.
func (c *Catalog) hashKey(key string) uint64 { return max(maphash.String(c.seed, key), 1) }

// match reports whether any event of d has the wanted type and key. If only some of a batch have, members lists those.
func (m *eventMatcher) match(d *fsm.FailedDelivery) (members []uint64, ok bool, err error) {
	if m.rule.Type == "" && m.key == 0 {
		return nil, true, nil
	}

	if d.ChannelIndex != m.channelIndex {
		m.channelIndex = d.ChannelIndex
		m.channel, _ = m.deps.Machine.ChannelByIndex(d.ChannelIndex)
		m.reader = m.deps.Reader.InTurns(m.ctx, d.ChannelIndex)
		m.hint = logread.Cursor{}
	}
	if d.StuckEvents > 1 {
		return m.matchBatch(d)
	}

	if ok, known := m.remembered(d.Seq); known {
		return nil, ok, nil
	}
	ok, err = m.read(d.Seq, d.Position)
	return nil, ok, err
}

func (m *eventMatcher) matchBatch(d *fsm.FailedDelivery) (members []uint64, ok bool, err error) {
	all := m.deps.Machine.StuckMembers(d.EmitterRef, d.Seq)

	var positions map[uint64]event.Position
	for _, seq := range all {
		selected, known := m.remembered(seq)
		if !known && positions == nil {
			if positions, err = m.positionsIn(d); err != nil {
				return nil, false, err
			}
		}
		if position, readable := positions[seq]; !known && readable {
			if selected, err = m.read(seq, position); err != nil {
				return nil, false, err
			}
		}

		if selected {
			members = append(members, seq)
		}
	}

	if len(members) == len(all) {
		return nil, len(all) > 0, nil
	}
	return members, len(members) > 0, nil
}

// positionsIn returns the positions of a stuck batch's events by sequence number, as far as the log has them.
func (m *eventMatcher) positionsIn(d *fsm.FailedDelivery) (map[uint64]event.Position, error) {
	positions := map[uint64]event.Position{}
	err := VisitMembers(m.ctx, m.deps.Machine, m.deps.Reader, d, &m.hint, func(n logread.Numbered) bool {
		positions[n.Seq] = n.Position()
		return true
	})
	if isMissing(err) {
		return positions, nil
	}
	return positions, err
}

func isMissing(err error) bool {
	return errors.As(err, new(*logread.LostError)) || errors.As(err, new(*logread.GoneError))
}

// remembered tests an event without reading it. known is false if the Catalog lacks what that takes.
func (m *eventMatcher) remembered(seq uint64) (selected, known bool) {
	eventType, key := m.known(m.channelIndex, m.channel.Version, seq)
	if (m.rule.Type != "" && eventType == "") || (m.key != 0 && key == 0) {
		return false, false
	}
	return m.rule.SelectsType(eventType) && (m.key == 0 || key == m.key), true
}

// read tests an event in the log, and remembers it. An event that is lost or gone is not selected.
func (m *eventMatcher) read(seq uint64, position event.Position) (selected bool, err error) {
	if err := cores.Step(m.ctx); err != nil {
		return false, err
	}

	// End the turn after each read, because the next one may have to wait for a core.
	defer m.reader.EndTurn()
	it, err := m.reader.At(m.channelIndex, position)
	if isMissing(err) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	e, err := it.Request.Event(it.I)
	if err != nil {
		return false, err
	}

	m.rememberType(m.channelIndex, seq, e.Type)
	if m.key == 0 {
		return m.rule.SelectsType(e.Type), nil
	}

	// As in a replay and a purge, an invalid event is also found by the key that the present spec gives it.
	stored := e.OrderKey()
	present := stored
	if it.Request.Envelope(it.I).Flags&event.FlagPoison != 0 {
		present = intake.KeyOfInvalid(&m.channel.Spec, e)
	}

	// The cache has space for only one key.
	if stored == "" || stored == present {
		m.rememberKey(m.channelIndex, m.channel.Version, seq, present)
	}
	return m.rule.SelectsType(e.Type) && (m.rule.key == stored || m.rule.key == present), nil
}
