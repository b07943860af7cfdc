package chain

import (
	"context"

	"penstock/fsm"
	"penstock/node/storage/backup/archive"
	"penstock/wal/bucket"
)

// StoppedNode is what a stopped node has on its disk.
type StoppedNode struct {
	ClusterID string
	Machine   *fsm.Machine
	LastIndex uint64
	Entry     func(index uint64) (archive.Entry, error)
}

// CompareWith returns the newest moment that the bucket can restore for the node's cluster, which is zero without one, and
// whether the node's log lacks that moment. It reads only names, so it needs no private key.
func CompareWith(ctx context.Context, store bucket.Store, node StoppedNode) (newest Moment, lacking bool, err error) {
	catalogs, err := List(ctx, store, node.ClusterID+"/")
	if err != nil || len(catalogs) == 0 {
		return Moment{}, false, err
	}

	// A state that was lost or never saved has no key, and every name then counts.
	catalog := catalogs[0]
	key := authKeyOf(node.Machine)
	if key != nil {
		catalog, _ = catalog.authentic(key)
	}

	newest = catalog.newestRestorable()
	if newest.Index > node.LastIndex {
		return newest, true, nil
	}
	if newest.Index == 0 || newest.Link == unknownLink || key == nil {
		return newest, false, nil
	}

	// The log of a leader that was cut off can be longer, and still lack what its successor has committed. An entry that
	// is deleted or damaged can't be compared.
	entry, unreadable := node.Entry(newest.Index)
	return newest, unreadable == nil && key.link(entry) != newest.Link, nil
}
