package telemetry

import (
	"cmp"
	"slices"
	"time"

	"penstock/fsm"
)

// The most channels and members that have series of their own. A channel has up to 31 series, and a member about 80. So
// a node stays below 20,000.
const (
	maxNamedChannels = 150
	maxNamedMembers  = 150
)

// lateAfter is the age of a pending event that ranks its emitter first. The state may overstate an age by a minute.
const lateAfter = 2 * time.Minute

// member is an emitter or a source of a channel. Without a name, it is the channel itself.
type member struct{ channel, name string }

// health ranks channels and members. The lowest get series of their own first.
type health int

const (
	broken   health = iota // a ledger does not balance
	late                   // pending events are old, or the channel forgets ids early or soon will
	lettered               // there are open dead letters or poison
	retrying               // pending events, in a channel with failed attempts
	healthy
)

type candidate struct {
	member
	health health
	index  uint64 // of the channel; older ones win, so that a new channel takes no series away
}

// naming says which channels and members have series of their own. The zero value names all.
type naming struct {
	named map[member]bool
	// These count the others. Emitters include sources.
	mergedChannels, mergedEmitters, mergedTroubled int
}

func (n naming) mergesAny() bool { return n.mergedChannels+n.mergedEmitters > 0 }

// merges reports whether m's series are merged. That includes members that were created after the names were chosen, and
// deleted ones that still have series.
func (n naming) merges(m member) bool { return n.mergesAny() && !n.named[m] }

// chooseNames decides which channels and members get series of their own. It uses only the replicated state, so that all
// nodes choose the same ones. Alerts that join the series of several nodes rely on that.
func chooseNames(m *fsm.Machine, now time.Time) naming {
	withRetries := map[string]bool{}
	holdings, _ := m.Holdings()
	for _, h := range holdings {
		withRetries[h.Channel] = h.Retries > 0
	}

	var channels, members []candidate
	for _, e := range m.Emitters() {
		members = append(members, candidate{member{e.Channel, e.Emitter}, emitterHealth(m, &e, withRetries[e.Channel], now), e.ChannelIndex})
	}
	for _, c := range m.Channels() {
		channels = append(channels, candidate{member{channel: c.Name}, channelHealth(m, &c), c.Index})
		for _, source := range c.Spec.Sources {
			members = append(members, candidate{member{c.Name, source.Name}, healthy, c.Index})
		}
	}

	out := naming{named: map[member]bool{}}
	out.mergedChannels = out.nameFirst(channels, maxNamedChannels)
	out.mergedEmitters = out.nameFirst(members, maxNamedMembers)
	return out
}

// nameFirst names the candidates that rank first, and returns the number of the others.
func (n *naming) nameFirst(all []candidate, limit int) (merged int) {
	slices.SortStableFunc(all, func(a, b candidate) int {
		return cmp.Or(cmp.Compare(a.health, b.health), cmp.Compare(a.index, b.index))
	})

	for i, c := range all {
		if i < limit {
			n.named[c.member] = true
			continue
		}
		merged++
		if c.health < retrying {
			n.mergedTroubled++
		}
	}
	return merged
}

func emitterHealth(m *fsm.Machine, e *fsm.EmitterInfo, channelRetries bool, now time.Time) health {
	stamp, pending := m.OldestPending(e.EmitterRef)
	switch {
	case pending && now.Sub(time.Unix(0, stamp)) > lateAfter:
		return late
	case e.Dead+e.Poison > 0:
		return lettered
	case pending && channelRetries:
		return retrying
	}
	return healthy
}

func channelHealth(m *fsm.Machine, c *fsm.ChannelInfo) health {
	switch {
	case balanced(m, c.Name) == 0:
		return broken
	case dedupInTrouble(c):
		return late
	}
	return healthy
}
