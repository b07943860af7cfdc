package check

// maxPerReceive is the most messages that one SQS receive returns. Each message is compared with that many predecessors.
const maxPerReceive = 10

// member is a message of a FIFO group.
type member struct {
	*queued
	body, group string
}

// leaseBy returns the lease that m got in the same receive as other, or nil.
func (m member) leaseBy(other *lease) *lease {
	for _, l := range m.leases {
		if l.receive == other.receive {
			return l
		}
	}
	return nil
}

// ordered verifies that each receive of later has earlier before it, or else came after earlier was done.
func (c queueCheck) ordered(earlier, later member) {
	for _, l := range later.leases {
		switch together := earlier.leaseBy(l); {
		case together == nil && l.got < max(earlier.ackBegun, earlier.lastAsked):
			c.fail("P12: a worker got %q at %v, before the previous message of the group %s was done", later.body, round(l.got), later.group)
		case together == nil:
		case together.place > l.place:
			c.fail("P12: the receive at %v has %q before %q, against the order of the group %s", round(l.got), later.body, earlier.body, later.group)
		case together.place == l.place-1:
			c.Numbers["followers"]++
		}
	}
}

// closed verifies that no receive got earlier while another one still had later.
func (c queueCheck) closed(earlier, later member) {
	for _, held := range later.leases {
		for _, l := range earlier.leases {
			if held.got < l.asked && l.got < min(held.ends, later.ackBegun) {
				c.fail("P12: a worker got %q at %v, while %q of the group %s was leased", earlier.body, round(l.got), later.body, later.group)
			}
		}
	}
}
