package chain

import (
	"context"
	"slices"
	"time"
)

const (
	// leftOverInterval is the time between two looks at whether left-over backups have been deleted.
	leftOverInterval = time.Minute
	// maxLeftOver bounds the ids in a node's report. Further ones show at a later check, once these are gone.
	maxLeftOver = 16
)

// noteLeftOver records the other cluster ids that have objects with this cluster's key. A restore and a recovery keep the
// key, so those objects hold this cluster's events, while an unrelated cluster has another key. They are never deleted,
// because the cluster with that id may still be running.
func (s *schedule) noteLeftOver(catalogs []*Catalog, ownID string, key authKey) {
	var ids []string
	for _, c := range catalogs {
		if c.ClusterID == ownID || len(ids) == maxLeftOver {
			continue
		}
		if related, _ := c.authentic(key); len(related.uploads()) > 0 {
			ids = append(ids, c.ClusterID)
		}
	}
	s.setLeftOver(ids)
}

// forgetDeletedLeftOver drops the ids whose uploads are gone, so that the operator need not wait for the next check. It costs
// one request for each id.
func (s *schedule) forgetDeletedLeftOver(ctx context.Context) {
	if time.Since(s.leftOverSeen) < leftOverInterval {
		return
	}

	s.mu.Lock()
	ids := slices.Clone(s.mu.leftOver)
	s.mu.Unlock()

	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	s.setLeftOver(slices.DeleteFunc(ids, func(id string) bool {
		// A failure keeps the id. The uploads and the next check report a bucket that fails.
		objects, next, err := s.connected().List(ctx, id+"/", "")
		uploads := map[uploadName]*upload{}
		for _, object := range objects {
			addObject(uploads, object)
		}
		return err == nil && next == "" && len(uploads) == 0
	}))
}

func (s *schedule) setLeftOver(ids []string) {
	s.leftOverSeen = time.Now()

	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.leftOver = ids
}
