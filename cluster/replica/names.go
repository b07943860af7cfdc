package replica

import (
	"cmp"
	"fmt"
	"maps"

	"penstock/cluster/peer"
)

// The peer store has one record for each voter id, so a node that lost its disk has two for a while. Raft reaches
// each id at its own address, and the old disk is still recognized if it returns. All other traffic goes by name,
// to the current record: the one that started last. Incarnations count on across the voter ids of a name.

// VoterID returns the id under which Raft knows the peer.
func (k Peer) VoterID() string { return cmp.Or(k.Voter, k.ID) }

func (k Peer) wellFormed() bool {
	return peer.CheckNodeID(k.ID) == nil && peer.IsVoterOf(k.ID, k.VoterID())
}

// emptyRecord returns the record of a voter id about which nothing else is known.
func emptyRecord(voter string) *Peer {
	if name := peer.NameOf(voter); name != voter {
		return &Peer{ID: name, Voter: voter}
	}
	return &Peer{ID: voter}
}

// outranks orders the records of one name. A third node's report never outranks a node's own hello.
func (k *Peer) outranks(other *Peer) bool {
	switch {
	case k.Directory.IsZero() != other.Directory.IsZero():
		return other.Directory.IsZero()
	case k.Incarnation != other.Incarnation:
		return k.Incarnation > other.Incarnation
	case k.Member != other.Member:
		return k.Member
	}
	return k.Voter > other.Voter
}

// currentLocked returns the highest-ranking record of a name, or nil. It skips the voter id except.
func (b *PeerStore) currentLocked(name, except string) (current *Peer) {
	for voter, p := range b.mu.peers {
		if p.ID == name && voter != except && (current == nil || p.outranks(current)) {
			current = p
		}
	}
	return current
}

// pruneLocked forgets the earlier voter ids of a name that are not in the configuration. It keeps those that were
// members until the current one is, because a removed node must not become unknown by taking a new id.
func (b *PeerStore) pruneLocked(name string) {
	current := b.currentLocked(name, "")
	maps.DeleteFunc(b.mu.peers, func(voter string, p *Peer) bool {
		return p.ID == name && p.Incarnation < current.Incarnation && !b.configuredLocked(voter) && (current.Member || !p.Member)
	})
}

func (b *PeerStore) countLocked(name string) (n int) {
	for _, p := range b.mu.peers {
		if p.ID == name {
			n++
		}
	}
	return n
}

func copyOf(p *Peer) (Peer, bool) {
	if p == nil {
		return Peer{}, false
	}
	return *p, true
}

// Get returns the current record of the named node.
func (b *PeerStore) Get(name string) (Peer, bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return copyOf(b.currentLocked(name, ""))
}

// Voter returns the record of a voter id.
func (b *PeerStore) Voter(id string) (Peer, bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return copyOf(b.mu.peers[id])
}

// Namesake returns the latest record that has the name of p and another voter id.
func (b *PeerStore) Namesake(p Peer) (Peer, bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return copyOf(b.currentLocked(p.ID, p.VoterID()))
}

// Check returns the record of the member that p claims to be, or nil, and the reason if the claim is false.
func (b *PeerStore) Check(p Peer) (known *Peer, mismatch string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.checkLocked(p)
}

func (b *PeerStore) checkLocked(p Peer) (known *Peer, mismatch string) {
	if k := b.mu.peers[p.VoterID()]; k != nil && k.Member {
		return new(k.Public()), k.Mismatch(p)
	}
	if k := b.currentLocked(p.ID, p.VoterID()); k != nil && k.Member && !b.certified {
		return new(k.Public()), fmt.Sprintf("node %s is known as voter %s, and only nodes that require TLS accept another", p.ID, k.VoterID())
	}
	return nil, ""
}

// NoteReplacement durably records the cluster's time at which a voter id took over its predecessor's vote.
func (b *PeerStore) NoteReplacement(voter string, at int64) error {
	b.mu.Lock()
	defer b.mu.Unlock()

	k := b.mu.peers[voter]
	if k == nil || k.TookOver != 0 {
		return nil
	}
	k.TookOver = at
	return b.saveLocked()
}
