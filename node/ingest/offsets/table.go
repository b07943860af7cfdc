// Package offsets copies the committed source offsets to a table outside the cluster, where they outlive it.
//
// The leader reads the offsets from the applied state, so the table is never ahead of the log. The node never takes an
// offset from the table, and neither ingest nor delivery waits for it. docs/reference/offsets.md has the rules for operators.
package offsets

import (
	"context"
	"errors"
	"fmt"

	"penstock/event"
)

// Key names an item among those of one cluster name.
type Key struct{ Channel, Source, Partition string }

// Through is the key of the progress item. It names the cluster that owns the items. Every offset is at least as new
// as its index.
var Through = Key{}

func (k Key) String() string {
	if k == Through {
		return "the progress item"
	}
	return fmt.Sprintf("partition %q of source %q in channel %s", k.Partition, k.Source, k.Channel)
}

// Writer identifies one history of the log. Indexes are comparable only within it.
type Writer struct {
	Generation uint64 // rises with each take-over
	ClusterID  string
}

// Item is the value of a key after the entry at Index.
type Item struct {
	Key    Key
	Writer Writer
	Index  uint64
	Stamp  int64 // the cluster's time, in Unix nanoseconds
	Offset event.SourceOffset
	// Removed marks a tombstone. If the item were deleted, a late write of a former leader could bring it back.
	Removed bool
}

// Table holds the items of one cluster name. It is safe for concurrent use, its reads are strongly consistent, and
// each of its requests has a deadline.
type Table interface {
	// Put writes the item if the stored one is missing, has a lower generation, or has the same writer and a lower
	// index. It returns the item that the table then holds. After an error, the write may still take effect.
	Put(ctx context.Context, item Item) (Item, error)
	// Owner returns the progress item, or the zero Item if there is none.
	Owner(ctx context.Context) (Item, error)
	// Scan visits all items, in no order. It fails with ErrWrongKeys if the table cannot hold them apart.
	Scan(ctx context.Context, visit func(Item)) error
}

// ErrWrongKeys means that the table was created with other keys than Penstock needs.
var ErrWrongKeys = errors.New("its keys must be the partition key pk and the sort key sk, both strings; create it again")

// errConflict means that the table holds another history than this cluster's. Only an operator can choose one.
var errConflict = errors.New("the offsets table disagrees with this cluster")

func conflict(stored Item, why string) error {
	return fmt.Errorf("%w: %v %s (cluster id %s, generation %d, index %d); if this cluster is the right one, run: penstock offsets publish --take-over",
		errConflict, stored.Key, why, stored.Writer.ClusterID, stored.Writer.Generation, stored.Index)
}
