package cluster

import (
	"slices"

	"github.com/hashicorp/raft"

	"penstock/cluster/peer"
)

// seat is one node's place in the cluster: its entries in a Raft configuration, oldest first. There is one entry, except
// while the node's voter id is being replaced (replace.go). At most one of them votes (V3).
type seat []raft.Server

// seatOf returns the seat of the named node, which is empty if the node is not a member.
func seatOf(servers []raft.Server, name string) (s seat) {
	for _, server := range servers {
		if peer.NameOf(server.ID) == name {
			s = append(s, server)
		}
	}
	return s
}

// seatsOf returns one seat for each member, in the order of the configuration.
func seatsOf(servers []raft.Server) (seats []seat) {
	for _, server := range servers {
		if s := seatOf(servers, peer.NameOf(server.ID)); s[0] == server {
			seats = append(seats, s)
		}
	}
	return seats
}

func (s seat) name() string    { return peer.NameOf(s[0].ID) }
func (s seat) oldest() string  { return string(s[0].ID) }
func (s seat) newest() string  { return string(s[len(s)-1].ID) }
func (s seat) replacing() bool { return len(s) > 1 }

func (s seat) has(voter string) bool {
	return slices.ContainsFunc(s, func(server raft.Server) bool { return string(server.ID) == voter })
}

// voter returns the id that has the vote, or "".
func (s seat) voter() string {
	for _, server := range s {
		if server.Suffrage == raft.Voter {
			return string(server.ID)
		}
	}
	return ""
}

// vacant reports whether the old id has lost the vote and the new one has not got it yet.
func (s seat) vacant() bool { return s.replacing() && s.voter() == "" }

// swapped reports whether the new id has the vote and the old one is still a member.
func (s seat) swapped() bool { return s.voter() != "" && s.voter() != s.oldest() }

// mayLease reports whether a voter id may have the node's owner lease. Emitters belong to the name, so two ids must never
// hold a lease at once (V5). The old id has it while it votes, and the new id once the old one is removed.
func (s seat) mayLease(voter string) bool {
	return len(s) > 0 && voter == s.oldest() && (!s.replacing() || voter == s.voter())
}
