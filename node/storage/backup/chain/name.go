package chain

import (
	"context"
	"fmt"
	"slices"

	"penstock/wal/bucket"
)

// nameKey returns the key of the empty object which says that the backups under a cluster id are those of a cluster with
// this name. The uploads have the name too, but nodes may only list the bucket, and can't decrypt them.
func nameKey(clusterID, clusterName string) string {
	return clusterID + nameDirectory + digestOf([]byte(clusterName))
}

const nameDirectory = "/name/"

// MayBelongTo reports whether the backups may be those of a cluster with this name. They may if they have no name, as those
// of version 0.3.0.
func (c *Catalog) MayBelongTo(clusterName string) bool {
	return len(c.nameKeys) == 0 || slices.Contains(c.nameKeys, nameKey(c.ClusterID, clusterName))
}

// putName writes the cluster's name beside its uploads, if the last listing has shown uploads without it.
func (s *schedule) putName(ctx context.Context) error {
	if s.missingName == "" {
		return nil
	}

	return request(ctx, 0, func(ctx context.Context) error {
		if _, err := s.connected().Put(ctx, s.missingName, []byte{}, bucket.Any); err != nil {
			return fmt.Errorf("write the cluster's name to the bucket: %w", err)
		}
		return nil
	})
}

// noteName finds out from the cluster's own catalog, as List returned it, whether putName has work to do.
func (s *schedule) noteName(own *Catalog) {
	s.missingName = ""
	key := nameKey(own.ClusterID, s.deps.Cluster.Status().ClusterName)
	if len(own.uploads()) > 0 && !slices.Contains(own.nameKeys, key) {
		s.missingName = key
	}
}
