package replica

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"

	"github.com/hashicorp/raft"

	"penstock/cluster/datadir"
	"penstock/cluster/peer"
	"penstock/cluster/uid"
	"penstock/internal/mutant"
	"penstock/internal/vfs"
)

const (
	PeersName    = "peers"
	peersMagic   = "PSpe"
	peersVersion = 1
	maxPeers     = 1024
)

// peerInfo is what is known of one node.
type Peer struct {
	ID          string `json:"id"`
	Directory   uid.ID `json:"directory"`
	Incarnation uint64 `json:"incarnation"`
	Raft        string `json:"raft,omitempty"`
	Gossip      string `json:"gossip,omitempty"`
	HTTP        string `json:"http,omitempty"`
	// LastIndex and LastTerm are the furthest end of its log that it told; Member that it is, or once was, in Raft's configuration.
	LastIndex uint64 `json:"last_index,omitempty"`
	LastTerm  uint64 `json:"last_term,omitempty"`
	Member    bool   `json:"member,omitempty"`

	// elsewhere is the gossip address of a later start, by the word of others: a hello there tells whether it is true.
	Elsewhere string `json:"-"`
}

// book is this node's memory of the others. It is what a wiped or restored disk is recognised by, so incarnations and directories of
// members are durable before they are acted on, and never go down. Addresses are hints: whoever is dialled must name itself.
//
// Who a node is, it says itself (learn). The word of others (hear) is good for addresses alone: it could shut a node out. For the same reason nobody is told
// another node's directory id, which is all that a node shows for itself.
//
// It also holds how far this node's own log reached: an older log that is put back does not bring its own end of then with it, and the
// peers that knew a later one may all be down.
type PeerStore struct {
	file datadir.Sealed
	self string
	// moved is called, outside the lock, when the Raft address of a node changed.
	moved func(id string)
	// fatal ends the process: what is known of the others could not be made durable.
	fatal func(code int, err error)

	mu struct {
		sync.Mutex
		peers  map[string]*Peer
		config raft.Configuration
		index  uint64 // of config
		own    Position
		dirty  bool
	}
}

type peersFile struct {
	Peers       []Peer        `json:"peers"`
	Config      []raft.Server `json:"config"`
	ConfigIndex uint64        `json:"config_index"`
	Own         Position      `json:"own,omitzero"`
}

// newBook is one that knows nobody.
func newPeerStore(dir datadir.Dir, self string, moved func(string), fatal func(int, error)) *PeerStore {
	b := &PeerStore{file: dir.Sealed(PeersName, peersMagic, peersVersion), self: self, moved: moved, fatal: fatal}
	b.mu.peers = map[string]*Peer{}
	return b
}

// openBook reads what is known. fresh tells that there need not be a file yet.
func OpenPeers(dir datadir.Dir, self string, fresh bool, moved func(string), fatal func(int, error)) (*PeerStore, error) {
	b := newPeerStore(dir, self, moved, fatal)
	var f peersFile
	err := b.file.Load(&f)
	if errors.Is(err, os.ErrNotExist) {
		if !fresh {
			return nil, datadir.Damaged("%s is missing: it held what this node knows of the others", b.file.Path())
		}
		return b, b.saveLocked()
	}
	if err != nil {
		return nil, err
	}
	for _, p := range f.Peers {
		b.mu.peers[p.ID] = &p
	}
	b.mu.config, b.mu.index = raft.Configuration{Servers: f.Config}, f.ConfigIndex
	b.mu.own = f.Own
	return b, nil
}

func (b *PeerStore) saveLocked() error {
	f := peersFile{Config: b.mu.config.Servers, ConfigIndex: b.mu.index, Own: b.mu.own}
	for _, id := range slices.Sorted(maps.Keys(b.mu.peers)) {
		if p := b.mu.peers[id]; p.Member {
			f.Peers = append(f.Peers, *p)
		}
	}
	err := b.file.Save(f)
	// A full disk is no fault: the file before stays, and what is new in it comes again with the next report.
	if b.mu.dirty = vfs.IsNoSpace(err); b.mu.dirty {
		return nil
	}
	return err
}

// save writes what changed since the last save.
func (b *PeerStore) Save() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.mu.dirty {
		return nil
	}
	return b.saveLocked()
}

// unlike compares what p says of itself with what is known, and says why it cannot be that node; "" when it may be.
func (k *Peer) Mismatch(p Peer) string {
	if !k.Member || k.Directory.IsZero() || mutant.On(mutant.WipedNodeKeepsID) {
		return ""
	}
	if k.Directory != p.Directory {
		return fmt.Sprintf("node %s is known with another data directory (incarnation %d)", p.ID, k.Incarnation)
	}
	if k.Incarnation > p.Incarnation {
		return fmt.Sprintf("node %s is known at incarnation %d, its data directory says %d", p.ID, k.Incarnation, p.Incarnation)
	}
	return ""
}

// told is what others are told of a node.
func (k Peer) Public() Peer {
	k.Directory = uid.ID{}
	return k
}

// maxLeap is by how much an incarnation rises here at once. A node may have started more often while it could not reach this one: then it has caught up after
// some hellos. One that is far off is garbage, and would shut the node out for good.
const maxLeap = 8

// learn takes what a node says of itself, first hand. The error is ErrWiped when it cannot be the node that is known by this id.
func (b *PeerStore) UpdateFirstHand(p Peer) error {
	if p.ID == b.self || peer.CheckNodeID(p.ID) != nil {
		return nil
	}
	b.mu.Lock()
	k := b.mu.peers[p.ID]
	if k == nil {
		if len(b.mu.peers) >= maxPeers {
			b.mu.Unlock()
			return errors.New("too many nodes known")
		}
		k = &Peer{ID: p.ID}
		b.mu.peers[p.ID] = k
	}
	if why := k.Mismatch(p); why != "" {
		b.mu.Unlock()
		return datadir.Wiped("%s", why)
	}
	if k.Directory == p.Directory {
		p.Incarnation = min(p.Incarnation, k.Incarnation+maxLeap)
	}
	renewed := k.Incarnation != p.Incarnation || k.Directory != p.Directory
	// A start keeps its addresses. Others under the same incarnation are of a copy, or of a start that has not appeared yet.
	placed := renewed || k.Raft == ""
	moved := placed && k.Raft != p.Raft
	if k.Directory != p.Directory {
		k.LastIndex, k.LastTerm = 0, 0 // another disk, another log
	}
	k.Directory, k.Incarnation = p.Directory, p.Incarnation
	if renewed {
		k.Elsewhere = ""
	}
	if placed && (moved || k.Gossip != p.Gossip || k.HTTP != p.HTTP) {
		k.Raft, k.Gossip, k.HTTP = p.Raft, p.Gossip, p.HTTP
		b.mu.dirty = b.mu.dirty || k.Member
	}
	var err error
	if renewed && k.Member {
		err = b.saveLocked()
	}
	b.mu.Unlock()
	if err != nil {
		b.fatal(datadir.ExitDisk, fmt.Errorf("save what is known of the others: %w", err))
		return err
	}
	if moved && b.moved != nil {
		b.moved(p.ID)
	}
	return nil
}

// hear takes what a third node says of p: where a node is that never spoke to this one, and where one that did may have started since.
func (b *PeerStore) UpdateSecondHand(p Peer) {
	if p.ID == b.self || peer.CheckNodeID(p.ID) != nil {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	k := b.mu.peers[p.ID]
	switch {
	case k == nil && len(b.mu.peers) >= maxPeers:
	case k == nil:
		b.mu.peers[p.ID] = &Peer{ID: p.ID, Incarnation: p.Incarnation, Raft: p.Raft, Gossip: p.Gossip, HTTP: p.HTTP}
	case k.Incarnation >= p.Incarnation && k.Raft != "":
	case k.Directory.IsZero():
		k.Incarnation, k.Raft, k.Gossip, k.HTTP = p.Incarnation, p.Raft, p.Gossip, p.HTTP
	case p.Gossip != k.Gossip:
		k.Elsewhere = p.Gossip
	}
}

// progress notes the end of a node's log. It never goes back to an earlier term, or in one term to a lower index: a log gets shorter only by
// entries of a later term, and what says otherwise is old, or of a node that lost some and must still be told so.
func (b *PeerStore) NoteEnd(id string, end Position) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if p := b.mu.peers[id]; p != nil && end.After(p.LogEnd()) {
		p.LastIndex, p.LastTerm = end.Index, end.Term
		b.mu.dirty = b.mu.dirty || p.Member
	}
}

// reached notes the durable end of this node's own log, which goes back as little as that of others. It is written with whatever is written next.
func (b *PeerStore) NoteOwnEnd(end Position) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if end.After(b.mu.own) {
		b.mu.own = end
	}
}

// lostBy is the end that this node's own log once had, when that is ahead of the one it has now; else zero.
func (b *PeerStore) OwnEndAfter(end Position) (was Position) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.mu.own.After(end) {
		was = b.mu.own
	}
	return was
}

// close writes all of it: this is a clean stop, and nothing more is appended to the log.
func (b *PeerStore) Close() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.saveLocked()
}

// configure notes the members as of index. They stay members for the book, so that a removed id is not taken again by another disk.
func (b *PeerStore) Configure(conf raft.Configuration, index uint64) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if index < b.mu.index {
		return nil
	}
	b.mu.config, b.mu.index = conf, index
	for _, s := range conf.Servers {
		id := string(s.ID)
		if id == b.self {
			continue
		}
		if b.mu.peers[id] == nil {
			b.mu.peers[id] = &Peer{ID: id}
		}
		b.mu.peers[id].Member = true
	}
	return b.saveLocked()
}

func (b *PeerStore) Get(id string) (Peer, bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	p := b.mu.peers[id]
	if p == nil {
		return Peer{}, false
	}
	return *p, true
}

// all gives every node known but this one, by id.
func (b *PeerStore) All() []Peer {
	b.mu.Lock()
	defer b.mu.Unlock()
	out := make([]Peer, 0, len(b.mu.peers))
	for _, id := range slices.Sorted(maps.Keys(b.mu.peers)) {
		out = append(out, *b.mu.peers[id])
	}
	return out
}

// configured tells whether a node is in the newest committed configuration.
func (b *PeerStore) Configured(id string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.ContainsFunc(b.mu.config.Servers, func(s raft.Server) bool { return string(s.ID) == id })
}

func (b *PeerStore) Configuration() (raft.Configuration, uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.mu.config.Clone(), b.mu.index
}

// LogEnd returns the furthest end of its log that the node has reported.
func (k Peer) LogEnd() Position { return Position{Index: k.LastIndex, Term: k.LastTerm} }

// ForceConfiguration is like Configure, but also accepts an index below the stored one.
func (b *PeerStore) ForceConfiguration(conf raft.Configuration, index uint64) error {
	b.mu.Lock()
	b.mu.index = 0
	b.mu.Unlock()
	return b.Configure(conf, index)
}

func (r *Replica) Voters() (ids []string) {
	conf, _ := r.Peers.Configuration()
	for _, s := range conf.Servers {
		if s.Suffrage == raft.Voter {
			ids = append(ids, string(s.ID))
		}
	}
	return ids
}

// OnlyVoter tells whether nobody else has a vote, as in a cluster that was just recovered from one node. Such a node would elect itself, in doubt or not,
// and make new entries where its state has applied others.
func (r *Replica) OnlyVoter() bool {
	voters := r.Voters()
	return r.Single || len(voters) == 1 && voters[0] == r.NodeID
}
