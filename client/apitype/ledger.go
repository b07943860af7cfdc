package apitype

// Ledger counts a channel's events by delivery state. All counts belong to the same applied index.
type Ledger struct {
	Channel      string      `json:"channel"`
	AppliedIndex uint64      `json:"applied_index"`
	Accepted     uint64      `json:"accepted"`
	Duplicates   uint64      `json:"duplicates"`
	Balanced     bool        `json:"balanced"` // all rows are balanced
	Emitters     []LedgerRow `json:"emitters"`
}

// LedgerList has the ledgers of all channels, sorted by name. Each has its own applied index.
type LedgerList struct {
	Ledgers []Ledger `json:"ledgers"`
}

// LedgerRow counts one emitter's deliveries since its start. It is balanced if Accepted equals Sum.
type LedgerRow struct {
	Emitter   string `json:"emitter"`
	Owner     string `json:"owner"`
	Epoch     uint64 `json:"epoch"`
	Accepted  uint64 `json:"accepted"`
	Delivered uint64 `json:"delivered"`
	Filtered  uint64 `json:"filtered"`
	Dead      uint64 `json:"dead"`
	Poison    uint64 `json:"poison"`
	Discarded uint64 `json:"discarded"`
	Lost      uint64 `json:"lost"`
	Pending   uint64 `json:"pending"`
	// Moved is the part of Delivered that no worker has acknowledged: a redrive or a move task has put it into another queue.
	Moved uint64 `json:"moved,omitempty"`
	// Parked is the part of Pending that has used up its retries. Later events of its order keys wait behind it.
	Parked   uint64 `json:"parked,omitempty"`
	Balanced bool   `json:"balanced"`
	Paused   bool   `json:"paused,omitempty"`   // by an operator
	Held     bool   `json:"held,omitempty"`     // the whole cluster is held after a restore or a recovery
	Draining bool   `json:"draining,omitempty"` // takes no new events
	Removed  bool   `json:"removed,omitempty"`  // no longer in the spec; these are its final counts
}

// Stopped reports whether the emitter sends nothing, because it is paused or the cluster is held.
func (r LedgerRow) Stopped() bool { return r.Paused || r.Held }

// Sum adds up the deliveries in all states. It equals Accepted if the row is balanced.
func (r LedgerRow) Sum() uint64 {
	return r.Delivered + r.Filtered + r.Dead + r.Poison + r.Discarded + r.Lost + r.Pending
}
