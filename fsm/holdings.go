package fsm

// FailureCounts counts the state that failed deliveries leave on every node. Unlike the rest of the state, it grows with each
// event. The state machine only counts it; owners and ingest keep it within its bounds.
type FailureCounts struct {
	Letters int64 // open dead letters and poison, and the remains of closed ones
	Retries int64 // batches with a failed attempt, also parked ones
}

// closedPerLetter is how many closed letters take as much memory as one open letter. They stay until their whole range is
// closed.
const closedPerLetter = 16

func (f *FailureCounts) add(c *channel) {
	for _, e := range c.emitters {
		open := e.dead + e.poison
		f.Letters += int64(open + (e.letterSlots-open)/closedPerLetter)
		f.Retries += int64(len(e.retries))
	}
}

// FailureCountsOf returns the counts of one channel, and those of all channels.
func (m *Machine) FailureCountsOf(channelIndex uint64) (own, all FailureCounts) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	for _, c := range m.mu.active {
		all.add(c)
		if c.index == channelIndex {
			own.add(c)
		}
	}
	return own, all
}

// Holding is what one channel holds of the resources that all channels share. Sizes are estimates, in bytes.
type Holding struct {
	Channel      string
	ChannelIndex uint64
	FailureCounts
	Needed int64 // uncompressed size of the events that pending deliveries and dead letters keep in the log
	Pinned int64 // the most that those can take: the carried ones, and all requests since the oldest other one
	Ranges int64 // carried spans; see MaxCarriedSpans
}

// Holdings returns the holding of each channel that has one, and their sum.
func (m *Machine) Holdings() (each []Holding, all Holding) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	for _, c := range m.mu.active {
		needed, pinned := c.neededBytes()
		h := Holding{Needed: int64(needed), Pinned: int64(pinned), Ranges: int64(c.carried.spans)}
		h.add(c)
		if h == (Holding{}) {
			continue
		}

		h.Channel = c.spec.Name
		h.ChannelIndex = c.index
		each = append(each, h)

		all.add(c)
		all.Needed += h.Needed
		all.Pinned += h.Pinned
		all.Ranges += h.Ranges
	}
	return each, all
}

// logBytes adds the envelopes to the size of events.
func logBytes(bytes, events uint64) uint64 { return bytes + 48*events }

// neededBytes computes Holding.Needed and Holding.Pinned. For events that were not carried, needed assumes the mean size
// since the oldest of them, and pinned counts everything that the channel has written since then.
func (c *channel) neededBytes() (needed, pinned uint64) {
	// Emitters without a filter mostly need the same events, so take their maximum. Those with a filter mostly need
	// different ones, so take their sum.
	var same, selected uint64
	from := c.tip()
	for _, e := range c.emitters {
		n := e.pending() + e.dead + e.poison
		if e.routes() {
			selected += n
		} else {
			same = max(same, n)
		}

		if e.resolvedOrCarriedTo() < c.seq && e.floorPoint.seq < from.seq {
			from = e.floorPoint
		}
		if seq, l := e.oldestUncarried(); l != nil && seq < from.seq {
			from, _ = c.points.find(func(p *point) bool { return p.seq <= seq })
		}
	}

	since := c.seq + 1 - from.seq
	uncarried := min(same+selected-min(same+selected, c.carried.events), since)
	carried := logBytes(c.carried.bytes, c.carried.events)
	if uncarried == 0 {
		return carried, carried + c.written.since(from.index)
	}
	return carried + logBytes(fraction(c.bytes-from.bytes, uncarried, since), uncarried), carried + c.written.since(from.index)
}

// CarriedSpans is CarriedTotal().Spans in constant time.
func (m *Machine) CarriedSpans() int64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return int64(m.mu.locations.spans)
}
