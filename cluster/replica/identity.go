package replica

import (
	"errors"
	"fmt"
	"io/fs"
	"sync"

	"github.com/hashicorp/raft"

	"penstock/cluster/datadir"
	"penstock/cluster/hraft"
	"penstock/cluster/peer"
	"penstock/cluster/uid"
	"penstock/internal/formats"
)

const (
	identityMagic   = "PSid"
	identityVersion = formats.Version
)

// Identity names the owner of a data directory.
//
// Directory never changes, so peers recognize a wiped disk. Incarnation rises at each start, so they recognize an
// old copy. Bootstrap lists the members of a cluster that this node is creating. It is cleared after the first log
// entry, so a crash in between resumes the bootstrap.
type Identity struct {
	NodeID      string   `json:"node_id"`
	Directory   uid.ID   `json:"directory"`
	Incarnation uint64   `json:"incarnation"`
	ClusterName string   `json:"cluster_name"`
	ClusterID   uid.ID   `json:"cluster_id"`
	Bootstrap   []string `json:"bootstrap,omitempty"`

	// Supersedes are the ids this cluster had before it was recovered with a majority lost; nodes of those are rejected.
	Supersedes []uid.ID `json:"supersedes,omitempty"`

	// Voter is the voter id, unless that is the bare NodeID. NewVoter means that this process created it.
	Voter    string `json:"voter,omitempty"`
	NewVoter bool   `json:"-"`
}

// IdentityFile holds the Identity of a data directory.
type IdentityFile struct {
	file datadir.Sealed
	mu   sync.Mutex // held while the file is written, so that only durable values are seen
	id   Identity
}

// ReadIdentity reads the identity of dir. It rejects a directory of another node or cluster.
func ReadIdentity(dir datadir.Dir, nodeID, clusterName string) (*IdentityFile, error) {
	f := newIdentityFile(dir)
	if err := f.file.Load(&f.id); err != nil {
		return nil, err
	}

	if f.id.NodeID != nodeID {
		return nil, datadir.Foreign("%s belongs to node %q, not to %q", dir.Path, f.id.NodeID, nodeID)
	}
	if f.id.ClusterName != clusterName {
		return nil, datadir.Foreign("%s belongs to cluster %q, not to %q", dir.Path, f.id.ClusterName, clusterName)
	}
	return f, nil
}

// openIdentity is like ReadIdentity, but creates the identity of an empty directory, with a random voter id if
// tagged is set.
func openIdentity(dir datadir.Dir, nodeID, clusterName string, tagged bool) (*IdentityFile, error) {
	if f, err := ReadIdentity(dir, nodeID, clusterName); !errors.Is(err, fs.ErrNotExist) {
		return f, err
	}

	for _, name := range []string{hraft.StableName, PeersName, "install"} {
		if dir.Has(name) {
			return nil, datadir.Damaged("%s exists, but the identity file is missing", name)
		}
	}

	f := newIdentityFile(dir)
	return f, f.Update(func(id *Identity) {
		id.NodeID = nodeID
		id.ClusterName = clusterName
		id.Directory = uid.New()
		if tagged {
			id.Voter = peer.NewVoterID(nodeID)
			id.NewVoter = true
		}
	})
}

func newIdentityFile(dir datadir.Dir) *IdentityFile {
	return &IdentityFile{file: dir.Sealed("identity", identityMagic, identityVersion)}
}

// CheckVersion returns an error if another version wrote the identity in dir. It only reads.
func CheckVersion(dir datadir.Dir) error { return newIdentityFile(dir).file.CheckVersion() }

// Get returns the identity. The caller must not modify its slices.
func (f *IdentityFile) Get() Identity {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.id
}

// Update changes the identity durably. After an error Get still returns the old one.
func (f *IdentityFile) Update(change func(*Identity)) error {
	f.mu.Lock()
	defer f.mu.Unlock()

	id := f.id
	change(&id)
	if err := f.file.Save(id); err != nil {
		return err
	}

	f.id = id
	return nil
}

// ClusterID returns the id of the node's cluster, or zero if it has none yet.
func (r *Replica) ClusterID() uid.ID { return r.Identity.Get().ClusterID }

// Bootstrap makes a new cluster of the given voter ids. The identity is durable before the first entry, which may be
// written again after a crash.
func (r *Replica) Bootstrap(members []string) error {
	id := uid.New()
	r.Logger.Info("making a new cluster", "cluster_id", id.String(), "members", members)
	if err := r.Identity.Update(func(i *Identity) { i.ClusterID, i.Bootstrap = id, members }); err != nil {
		return err
	}
	return r.FinishBootstrap()
}

// FinishBootstrap writes the first entry of the cluster this node is making, and does nothing when there is one already.
func (r *Replica) FinishBootstrap() error {
	members := r.Identity.Get().Bootstrap
	if len(members) == 0 {
		return nil
	}

	var conf raft.Configuration
	for _, id := range members {
		conf.Servers = append(conf.Servers, raft.Server{
			Suffrage: raft.Voter,
			ID:       raft.ServerID(id),
			Address:  raft.ServerAddress(id),
		})
	}

	last, err := r.Log.LastIndex()
	if err != nil {
		return fmt.Errorf("read the end of the log: %w", err)
	}
	if last == 0 {
		if err := r.Stable.SetUint64([]byte("CurrentTerm"), 1); err != nil {
			return err
		}
		entry := &raft.Log{Index: 1, Term: 1, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(conf)}
		if err := r.Log.StoreLog(entry); err != nil {
			return fmt.Errorf("write the first entry: %w", err)
		}
	}

	if err := r.Peers.Configure(conf, 1); err != nil {
		return err
	}
	return r.Identity.Update(func(id *Identity) { id.Bootstrap = nil })
}
