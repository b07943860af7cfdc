package offsets

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"penstock/event"
	"penstock/fsm"
)

// parallelWrites bounds the requests in flight.
const parallelWrites = 16

// mirror is one leader's knowledge of the table. The pending writes are its difference from the state, so an outage
// builds up no queue.
type mirror struct {
	deps     Deps
	writes   prometheus.Counter
	scanned  time.Time
	through  Item
	behind   bool // the progress item is older than the last write
	channels map[string]*channelMirror
}

type channelMirror struct {
	version fsm.OffsetsVersion // the last one that needed no write
	rows    map[Key]row        // without tombstones
}

type row struct {
	offset event.SourceOffset
	state  rowState
}

type rowState uint8

const (
	unknown   rowState = iota // the last write may or may not have taken effect
	stored                    // the table holds the offset
	inherited                 // another writer has stored it
)

// openMirror reads the table, and claims it if it is unused, if this cluster was recovered from its owner, or if the
// operator asks for that. A restored or new cluster gets errConflict otherwise, because it may be a rehearsal.
func openMirror(ctx context.Context, deps Deps, writes prometheus.Counter, req Request) (*mirror, error) {
	m := &mirror{deps: deps, writes: writes, scanned: time.Now(), behind: true, channels: map[string]*channelMirror{}}

	// The newest item names the table's owner, even if somebody has deleted the progress item.
	var items []Item
	var newest Item
	err := deps.Table.Scan(ctx, func(item Item) {
		if item.Writer.Generation > newest.Writer.Generation || (item.Key == Through && item.Writer.Generation == newest.Writer.Generation) {
			newest = item
		}
		if item.Key != Through && !item.Removed {
			items = append(items, item)
		}
	})
	if err != nil {
		return nil, err
	}

	if err := m.claim(ctx, newest, req.TakeOver); err != nil {
		return nil, err
	}

	for _, item := range items {
		r := row{item.Offset, stored}
		if item.Writer != m.through.Writer {
			r.state = inherited
		} else if req.All {
			r.state = unknown
		}
		m.channel(item.Key.Channel).rows[item.Key] = r
	}
	return m, nil
}

// claim decides under which generation this cluster writes, or returns a conflict if another cluster owns the table.
func (m *mirror) claim(ctx context.Context, newest Item, takeOver bool) error {
	owner := newest.Writer
	self := m.deps.Cluster.Status()
	switch {
	case takeOver, owner == Writer{}, slices.Contains(self.Supersedes, owner.ClusterID):
		m.through.Writer = Writer{owner.Generation + 1, self.ClusterID}
		return m.put(ctx, m.through)
	case owner.ClusterID != self.ClusterID:
		return conflict(newest, "belongs to another cluster")
	}
	m.through.Writer = owner
	return nil
}

func (m *mirror) channel(name string) *channelMirror {
	if m.channels[name] == nil {
		m.channels[name] = &channelMirror{rows: map[Key]row{}}
	}
	return m.channels[name]
}

// write is a pending change of one row.
type write struct {
	item Item
	done bool
}

// sync writes all changes since the last successful call, and then the progress item.
func (m *mirror) sync(ctx context.Context) error {
	// Read the index first, so that every offset is at least as new as the progress item says.
	m.through.Index, _ = m.deps.Machine.Applied()
	m.through.Stamp = m.deps.Machine.Stamp()

	versions := m.deps.Machine.OffsetsVersions()
	for name := range versions {
		m.channel(name)
	}

	var pending []write
	for name, c := range m.channels {
		switch version, exists := versions[name]; {
		case !exists && len(c.rows) == 0:
			delete(m.channels, name)
		case !exists || version != c.version:
			pending = c.appendChanges(pending, name, m.deps.Machine.OffsetsView(name))
		}
	}

	m.behind = m.behind || len(pending) > 0
	if !m.behind {
		return nil
	}

	if err := m.confirmOwner(ctx); err != nil {
		return err
	}
	if err := m.putAll(ctx, pending); err != nil {
		return err
	}

	err := m.put(ctx, m.through)
	m.behind = err != nil
	return err
}

// confirmOwner returns a conflict if another cluster has taken over the table. This keeps a former cluster from adding
// keys, which no stored item fences. A takeover between this read and the writes can still let one round through. The
// owner's next scan removes those items.
func (m *mirror) confirmOwner(ctx context.Context) error {
	owner, err := m.deps.Table.Owner(ctx)
	if err == nil && owner.Writer.Generation > m.through.Writer.Generation {
		return conflict(owner, "belongs to another cluster")
	}
	return err
}

// appendChanges appends the writes that make the channel's rows equal to the view.
func (c *channelMirror) appendChanges(pending []write, name string, view fsm.OffsetsView) []write {
	before := len(pending)
	live := make(map[Key]bool, len(view.Offsets))
	for _, o := range view.Offsets {
		key := Key{name, o.Source, o.Partition}
		live[key] = true
		if r := c.rows[key]; r.state != stored || r.offset != o.Offset {
			pending = append(pending, write{item: Item{Key: key, Index: view.Index, Stamp: view.Stamp, Offset: o.Offset}})
		}
	}

	for key, r := range c.rows {
		// The operator may still need a lost cluster's offsets for a channel that this one does not have yet.
		needed := r.state == inherited && view.Version == fsm.OffsetsVersion{}
		if !live[key] && !needed {
			pending = append(pending, write{item: Item{Key: key, Index: view.Index, Stamp: view.Stamp, Removed: true}})
		}
	}

	if len(pending) == before {
		c.version = view.Version
	}
	return pending
}

// putAll stops at the first error. The order of the writes comes from maps, so a throttled table starves no key.
func (m *mirror) putAll(ctx context.Context, pending []write) error {
	g, running := errgroup.WithContext(ctx)
	g.SetLimit(parallelWrites)

	sent := 0
	for ; sent < len(pending) && running.Err() == nil; sent++ {
		w := &pending[sent]
		w.item.Writer = m.through.Writer
		g.Go(func() error {
			err := m.put(ctx, w.item)
			w.done = err == nil
			return err
		})
	}
	err := g.Wait()

	for _, w := range pending[:sent] {
		switch rows := m.channels[w.item.Key.Channel].rows; {
		case !w.done:
			rows[w.item.Key] = row{state: unknown}
		case w.item.Removed:
			delete(rows, w.item.Key)
		default:
			rows[w.item.Key] = row{w.item.Offset, stored}
		}
	}
	if err != nil {
		return err
	}
	return ctx.Err()
}

// put succeeds if the table then holds the item, whichever leader has written it.
func (m *mirror) put(ctx context.Context, item Item) error {
	have, err := m.deps.Table.Put(ctx, item)
	if err != nil {
		return err
	}
	m.writes.Inc()

	switch {
	case have.Writer != item.Writer:
		return conflict(have, "belongs to another cluster")
	case have.Index != item.Index:
		return m.explainNewer(ctx, have)
	case have.Offset != item.Offset || have.Removed != item.Removed:
		return conflict(have, "has another value for the same index")
	}
	return nil
}

// explainNewer returns the error for an item that is newer than ours. Either a newer leader wrote it, or all disks of this
// cluster were rolled back, which is a conflict.
func (m *mirror) explainNewer(ctx context.Context, have Item) error {
	committed, err := m.deps.Cluster.ReadIndex(ctx)
	if err != nil {
		return err
	}
	if have.Index > committed {
		return conflict(have, "is ahead of the log")
	}
	return errors.New("a newer leader has written to the offsets table")
}
