package logread

import (
	"container/list"
	"sync"
)

// cache is an LRU cache of decoded entries, limited in bytes. Applied entries are immutable, so it needs no
// invalidation. The Reader hides entries below the horizon.
type cache struct {
	limit int64
	mu    struct {
		sync.Mutex
		size  int64
		order *list.List // front: most recently used; of *Entry
		byIdx map[uint64]*list.Element
	}
}

func newCache(limit int64) *cache {
	c := &cache{limit: limit}
	c.mu.order = list.New()
	c.mu.byIdx = make(map[uint64]*list.Element)
	return c
}

func (c *cache) get(index uint64) (*Entry, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	el, ok := c.mu.byIdx[index]
	if !ok {
		return nil, false
	}
	c.mu.order.MoveToFront(el)
	return el.Value.(*Entry), true
}

func (c *cache) put(e *Entry) {
	if e.size > c.limit {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, ok := c.mu.byIdx[e.Index]; ok {
		return
	}
	c.mu.byIdx[e.Index] = c.mu.order.PushFront(e)
	c.mu.size += e.size
	c.evictLocked()
}

// grow counts more memory for an entry, if it is still in the cache.
func (c *cache) grow(e *Entry, bytes int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if el, ok := c.mu.byIdx[e.Index]; ok && el.Value == e {
		e.size += bytes
		c.mu.size += bytes
		c.evictLocked()
	}
}

func (c *cache) evictLocked() {
	for c.mu.size > c.limit {
		c.dropOldestLocked()
	}
}

func (c *cache) dropOldestLocked() {
	gone := c.mu.order.Remove(c.mu.order.Back()).(*Entry)
	delete(c.mu.byIdx, gone.Index)
	c.mu.size -= gone.size
}

// keptBytes of the entries that were used last stay in the cache, for tails and replays.
const keptBytes = 16 << 20

// Uncache frees the least recently used entries, as long as they are below index.
func (r *Reader) Uncache(index uint64) {
	c := r.cache
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.mu.size > keptBytes && c.mu.order.Len() > 1 && c.mu.order.Back().Value.(*Entry).Index < index {
		c.dropOldestLocked()
	}
}
