package logread

import (
	"container/list"
	"sync"
	"time"
)

const (
	// An entry is large if it takes at least 1/largeShare of the cache.
	largeShare = 64
	// inUseFactor times the cache's limit bounds the entries that are kept because they are in use.
	inUseFactor = 3
	// inUseTime is how long an entry counts as in use after a reader has stopped inside it.
	inUseTime = 10 * time.Second
)

// cache is an LRU cache of decoded entries, limited in bytes. Applied entries are immutable, so it needs no
// invalidation. The Reader hides entries below the horizon.
//
// An emitter reads one batch at a time, so it may come back to the same entry 100,000 times. A few emitters at
// different large entries would evict each other's entry at every read, and each event would cost as much as its whole
// request. So a large entry also stays in a second set for as long as a reader is in the middle of it.
type cache struct {
	limit int64
	mu    struct {
		sync.Mutex
		size  int64
		order *list.List // front: most recently used; of *Entry
		byIdx map[uint64]*list.Element
		inUse map[uint64]usedEntry // by index
	}
}

type usedEntry struct {
	*Entry
	until time.Time
}

func newCache(limit int64) *cache {
	c := &cache{limit: limit}
	c.mu.order = list.New()
	c.mu.byIdx = make(map[uint64]*list.Element)
	c.mu.inUse = make(map[uint64]usedEntry)
	return c
}

func (c *cache) get(index uint64) (*Entry, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	el, ok := c.mu.byIdx[index]
	if !ok {
		used, ok := c.mu.inUse[index]
		return used.Entry, ok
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

// setInUse records whether a reader has stopped inside an entry, and so will come back to it. When the set is full, the
// entries in it stay, so that at least their readers can finish.
func (c *cache) setInUse(e *Entry, inUse bool) {
	if !e.large {
		return
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	if !inUse {
		delete(c.mu.inUse, e.Index)
		return
	}

	now := time.Now()
	if _, known := c.mu.inUse[e.Index]; !known {
		// The first entry stays whatever its size, because on a small node a single request can exceed the limit.
		others := c.expireInUseLocked(now)
		if others > 0 && others+e.size > inUseFactor*c.limit {
			return
		}
	}
	c.mu.inUse[e.Index] = usedEntry{Entry: e, until: now.Add(inUseTime)}
}

// expireInUseLocked drops the entries whose readers have not come back, and returns the size of the others.
func (c *cache) expireInUseLocked(now time.Time) (size int64) {
	for index, used := range c.mu.inUse {
		if now.After(used.until) {
			delete(c.mu.inUse, index)
			continue
		}
		size += used.size
	}
	return size
}

// grow counts more memory for an entry.
func (c *cache) grow(e *Entry, bytes int64) {
	c.mu.Lock()
	defer c.mu.Unlock()

	e.size += bytes
	if el, ok := c.mu.byIdx[e.Index]; ok && el.Value == e {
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

// Uncache frees the least recently used entries, as long as they are below index, and those that are no longer in use.
func (r *Reader) Uncache(index uint64) {
	c := r.cache
	c.mu.Lock()
	defer c.mu.Unlock()

	c.expireInUseLocked(time.Now())
	for c.mu.size > keptBytes && c.mu.order.Len() > 1 && c.mu.order.Back().Value.(*Entry).Index < index {
		c.dropOldestLocked()
	}
}
