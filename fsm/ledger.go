package fsm

import (
	"penstock/fsm/internal/wire"
)

// LedgerRow is the balance of one emitter (P3): Accepted = the sum of all the others.
type LedgerRow struct {
	Emitter                                                               string
	EmitterIndex                                                          uint64
	Accepted, Delivered, Filtered, Dead, Poison, Discarded, Lost, Pending uint64
	Removed                                                               bool // no longer in the spec; its last balance
}

// Balanced reports whether the row balances.
func (l LedgerRow) Balanced() bool {
	return l.Accepted == l.Delivered+l.Filtered+l.Dead+l.Poison+l.Discarded+l.Lost+l.Pending
}

func (e *emitter) ledger() LedgerRow {
	return LedgerRow{
		Emitter:      e.name,
		EmitterIndex: e.index,
		Accepted:     e.ch.seq - e.start,
		Delivered:    e.delivered,
		Dead:         e.dead,
		Poison:       e.poison,
		Discarded:    e.discarded,
		Lost:         e.lost,
		Filtered:     e.routing.filtered,
		Pending:      e.pending(),
	}
}

// appendRetired encodes the last balances of removed emitters.
//
//	key    channel
//	value  count n, { name s, emitter n, accepted, delivered, dead, poison, discarded, lost, filtered: n }
func appendRetired(dst []byte, c *channel, _ rowID) ([]byte, bool) {
	rows := c.retired
	dst = wire.AppendUint(dst, uint64(len(rows)))
	for _, l := range rows {
		dst = wire.AppendUint(wire.AppendString(dst, l.Emitter), l.EmitterIndex)
		for _, n := range [...]uint64{l.Accepted, l.Delivered, l.Dead, l.Poison, l.Discarded, l.Lost, l.Filtered} {
			dst = wire.AppendUint(dst, n)
		}
	}
	return dst, len(rows) > 0
}

func readRetired(_ *state, c *channel, _ rowID, r *wire.Reader) {
	var rows []LedgerRow
	for range r.Count(9) {
		rows = append(rows, LedgerRow{
			Emitter:      r.String(1024),
			EmitterIndex: r.Uint(),
			Accepted:     r.Uint(),
			Delivered:    r.Uint(),
			Dead:         r.Uint(),
			Poison:       r.Uint(),
			Discarded:    r.Uint(),
			Lost:         r.Uint(),
			Filtered:     r.Uint(),
			Removed:      true,
		})
	}
	c.retired = rows
}

// Balance is the ledger of a channel at one applied index (P3, I5).
type Balance struct {
	AppliedIndex         uint64
	Accepted, Duplicates uint64 // of the channel, since it was created
	Rows                 []BalanceRow
}

// BalanceRow is an emitter's ledger row with its owner and pause state.
type BalanceRow struct {
	LedgerRow
	Owner    string
	Epoch    uint64
	Paused   bool // by an operator
	Held     bool // the cluster is held
	Draining bool
	Moved    uint64 // the part of Delivered that a redrive or a move task has put into another queue
}

// LedgerOf returns a consistent balance of a channel: emitters in spec order, then removed ones by age.
func (m *Machine) LedgerOf(name string) (Balance, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	c := m.mu.names[name]
	if c == nil {
		return Balance{}, false
	}

	b := Balance{AppliedIndex: m.mu.index, Accepted: c.seq, Duplicates: c.duplicates}
	for _, e := range c.emitters {
		b.Rows = append(b.Rows, BalanceRow{
			LedgerRow: e.ledger(),
			Owner:     e.owner,
			Epoch:     e.epoch,
			Paused:    e.paused,
			Held:      m.mu.held(),
			Draining:  e.spec.Draining,
			Moved:     e.moved,
		})
	}
	for _, r := range c.retired {
		b.Rows = append(b.Rows, BalanceRow{LedgerRow: r})
	}
	return b, true
}
