package fsm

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
	Paused   bool
	Draining bool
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
		b.Rows = append(b.Rows, BalanceRow{LedgerRow: e.ledger(), Owner: e.owner, Epoch: e.epoch, Paused: e.paused, Draining: e.spec.Draining})
	}
	for _, r := range c.retired {
		b.Rows = append(b.Rows, BalanceRow{LedgerRow: r})
	}
	return b, true
}
