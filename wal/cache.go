package wal

import "github.com/hashicorp/raft"

// entryOverhead is the memory of a cached entry without its payload.
const entryOverhead = 128

// tailCache holds the newest entries, up to a limit in bytes. It shares Data and Extensions with the caller of StoreLogs,
// which is safe because Raft and its transport neither modify nor reuse them. An entry is added once it is readable: after
// its fsync or, with AppendLogs, after its write.
//
// It is guarded by Log.mu. get needs the read lock, and all other methods need the write lock.
type tailCache struct {
	limit int64
	bytes int64
	// ring holds count entries from index first on, at ring[index % len].
	ring  []raft.Log
	first uint64
	count int
}

func cost(l *raft.Log) int64 {
	return entryOverhead + int64(cap(l.Data)) + int64(cap(l.Extensions))
}

func (c *tailCache) at(index uint64) *raft.Log { return &c.ring[index%uint64(len(c.ring))] }

func (c *tailCache) get(index uint64, out *raft.Log) bool {
	if c.count == 0 || index < c.first || index >= c.first+uint64(c.count) {
		return false
	}
	*out = *c.at(index)
	return true
}

// add appends an entry, which must directly follow the newest one.
func (c *tailCache) add(l *raft.Log) {
	size := cost(l)
	if size > c.limit {
		// Skipping only this entry would leave a gap.
		c.clear()
		return
	}

	for c.count > 0 && c.bytes+size > c.limit {
		c.evict()
	}

	if c.count == len(c.ring) {
		c.grow()
	}
	if c.count == 0 {
		c.first = l.Index
	}

	*c.at(l.Index) = *l
	c.count++
	c.bytes += size
}

func (c *tailCache) evict() {
	e := c.at(c.first)
	c.bytes -= cost(e)
	*e = raft.Log{}
	c.first++
	c.count--
}

func (c *tailCache) grow() {
	old := *c
	c.ring = make([]raft.Log, max(64, 2*len(old.ring)))
	for i := range uint64(old.count) {
		*c.at(c.first + i) = *old.at(c.first + i)
	}
}

// truncate drops entries at and above index.
func (c *tailCache) truncate(index uint64) {
	for c.count > 0 && c.first+uint64(c.count) > index {
		e := c.at(c.first + uint64(c.count) - 1)
		c.bytes -= cost(e)
		*e = raft.Log{}
		c.count--
	}
}

func (c *tailCache) clear() {
	clear(c.ring)
	c.count, c.bytes = 0, 0
}

// keptBytes is how much Uncache leaves in the cache, for readers that its caller does not know about.
const keptBytes = 4 << 20

// Uncache frees the memory of the entries below index. Later reads of them go to the files.
func (l *Log) Uncache(index uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()

	for c := &l.mu.cache; c.bytes > keptBytes && c.first < index; {
		c.evict()
	}
}
