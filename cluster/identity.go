package cluster

import (
	"errors"
	"os"

	"penstock/cluster/datadir"
	"penstock/cluster/hraft"
	"penstock/cluster/uid"
)

const (
	identityMagic   = "PSid"
	identityVersion = 1
)

// identity says whose directory this is.
//
// Directory is made with the directory and never changes, so that a wiped disk is told from the one before it even at the same
// incarnation. Incarnation is raised, durably, at each start (appear). Bootstrap lists the members of the cluster this node is making: it is
// written together with the cluster id, before the first log entry, and cleared after it, so that a crash between the two goes on.
type identity struct {
	NodeID      string   `json:"node_id"`
	Directory   uid.ID   `json:"directory"`
	Incarnation uint64   `json:"incarnation"`
	ClusterName string   `json:"cluster_name"`
	ClusterID   uid.ID   `json:"cluster_id"`
	Bootstrap   []string `json:"bootstrap,omitempty"`
	// Supersedes are the ids this cluster had before it was recovered with a majority lost; nodes of those are refused.
	Supersedes []uid.ID `json:"supersedes,omitempty"`
}

type identityFile struct {
	file datadir.Sealed
	identity
}

// openIdentity reads the identity of dir, or makes one if there is none.
func openIdentity(dir datadir.Dir, nodeID, clusterName string) (*identityFile, error) {
	f := &identityFile{file: dir.Sealed("identity", identityMagic, identityVersion)}
	err := f.file.Load(&f.identity)
	switch {
	case errors.Is(err, os.ErrNotExist):
		if left := stateFiles(dir); left != "" {
			return nil, datadir.Damaged("%s is there, the identity file is not", left)
		}
		f.identity = identity{NodeID: nodeID, Directory: uid.New(), ClusterName: clusterName}
		return f, f.save()
	case err != nil:
		return nil, err
	}
	if f.NodeID != nodeID {
		return nil, datadir.Foreign("%s belongs to node %q, not to %q", dir.Path, f.NodeID, nodeID)
	}
	if f.ClusterName != clusterName {
		return nil, datadir.Foreign("%s belongs to cluster %q, not to %q", dir.Path, f.ClusterName, clusterName)
	}
	return f, nil
}

// stateFiles names a file that only a directory with an identity can hold.
func stateFiles(dir datadir.Dir) string {
	for _, name := range []string{hraft.StableName, bookName, "install"} {
		if dir.Has(name) {
			return name
		}
	}
	return ""
}

func (f *identityFile) save() error { return f.file.Save(f.identity) }
