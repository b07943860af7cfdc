package pending

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"
)

const (
	// maxWindow limits the events that a window examines. Each takes 24 bytes until the window has been read.
	maxWindow = 1 << 19
	// maxFound limits the selected events that a window holds, and maxFoundBytes their ids, sources and types. Each event takes
	// about 128 bytes more. While the window is being read, it may hold a quarter more of both.
	maxFound      = 1 << 17
	maxFoundBytes = 12 << 20
)

// window is a stretch of a list. Its events are read in the order of the log. It shrinks from its end if too many of them are
// selected, so that it always has all selected events of its stretch.
type window struct {
	after, last Cursor // It follows after, and includes last.
	goesOn      bool   // The list has events after last.

	unread         map[uint64][]Cursor // by emitter, in the order of the log; nil after finish
	size, selected int                 // its places and its selected events, including those that a trim has removed

	found []Delayed // the selected events; after trim, in the order of the list
	bytes int       // of found
}

// newWindow returns the unread window of some places, which are in the order of the list.
func newWindow(after Cursor, places []Cursor, goesOn bool) *window {
	w := &window{after: after, last: after, goesOn: goesOn, size: len(places), unread: map[uint64][]Cursor{}}
	if len(places) > 0 {
		w.last = places[len(places)-1]
	}

	for _, place := range places {
		w.unread[place.EmitterIndex] = append(w.unread[place.EmitterIndex], place)
	}
	for _, own := range w.unread {
		slices.SortFunc(own, func(a, b Cursor) int { return cmp.Compare(a.Seq, b.Seq) })
	}
	return w
}

func (w *window) has(place Cursor) bool { return place.compare(w.last) <= 0 }

// continuesAt reports whether the window has the events that directly follow a cursor.
func (w *window) continuesAt(after Cursor) bool {
	return w.after.compare(after) <= 0 && after.compare(w.last) < 0
}

func (w *window) add(d Delayed) {
	w.selected++
	w.found = append(w.found, d)
	w.bytes += d.bytes()
	if len(w.found) > maxFound+maxFound/4 || w.bytes > maxFoundBytes+maxFoundBytes/4 {
		w.trim()
	}
}

// trim sorts the selected events, and ends the window before the first one that it has no room for.
func (w *window) trim() {
	slices.SortFunc(w.found, func(a, b Delayed) int { return a.place().compare(b.place()) })

	w.bytes = 0
	for i, d := range w.found {
		if i == maxFound || w.bytes >= maxFoundBytes {
			w.last, w.goesOn = w.found[i-1].place(), true
			w.found = slices.Delete(w.found, i, len(w.found))
			return
		}
		w.bytes += d.bytes()
	}
}

// finish prepares a window for its pages, once all of it has been read.
func (w *window) finish() {
	if !w.finished() {
		w.unread = nil
		w.trim()
	}
}

func (w *window) finished() bool { return w.unread == nil }

// page returns up to limit wanted events that follow a cursor, and whether the window has more.
func (w *window) page(after Cursor, limit int, wanted func(ID) bool) (events []Delayed, rest bool) {
	start, listed := slices.BinarySearchFunc(w.found, after, func(d Delayed, c Cursor) int { return d.place().compare(c) })
	if listed {
		start++
	}

	bytes := 0
	for _, d := range w.found[start:] {
		if !wanted(d.ID) {
			continue
		}
		if len(events) == limit || bytes >= maxPageBytes {
			return events, true
		}
		events = append(events, d)
		bytes += d.bytes()
	}
	return events, false
}

// nextSize returns the size for the window after this one, in a list whose pages have up to limit events.
func (w *window) nextSize(limit int) int {
	if w.selected == 0 {
		return maxWindow
	}

	// Whoever goes on after a full page probably wants many more.
	const growth = 8
	wanted := limit
	if w.selected >= limit {
		wanted = growth * w.selected
	}

	// Aim higher than the share so far suggests, because a window that falls short costs another pass over the log.
	const headroom = 2
	return min(headroom*wanted*w.size/w.selected, maxWindow)
}

const (
	maxKeptWindows = 3
	// keptTime is how long a window waits for the next request of its list.
	keptTime = time.Minute
	// readingTime is how long an unfinished window is safe from being replaced. Lists that took each other's place would start
	// over again and again.
	readingTime = 10 * time.Second
)

// ErrTooManyLists means that a list needs another request to read its window, and the node has no room to keep that.
var ErrTooManyLists = errors.New("the node is reading too many long lists of delayed events; try again when one has finished")

type listKey struct {
	scope string
	id    uint32
}

// keptWindows holds the windows of lists between their requests. A request that finds none, as on another node, makes a new one at
// its cursor. The zero value is empty.
type keptWindows struct {
	mu     sync.Mutex
	byList map[listKey]keptWindow
}

type keptWindow struct {
	*window
	since time.Time
}

// take removes and returns the window of a list, or returns nil.
func (k *keptWindows) take(key listKey) *window {
	k.expire()

	k.mu.Lock()
	defer k.mu.Unlock()

	w := k.byList[key].window
	delete(k.byList, key)
	return w
}

// keep stores a window, if need be in place of the one that has waited longest.
func (k *keptWindows) keep(key listKey, w *window) error {
	k.mu.Lock()
	defer k.mu.Unlock()

	if len(k.byList) >= maxKeptWindows {
		replaceable := slices.DeleteFunc(slices.Collect(maps.Keys(k.byList)), func(other listKey) bool {
			kept := k.byList[other]
			return !kept.finished() && time.Since(kept.since) < readingTime
		})
		if len(replaceable) == 0 {
			return ErrTooManyLists
		}
		delete(k.byList, slices.MinFunc(replaceable, func(a, b listKey) int { return k.byList[a].since.Compare(k.byList[b].since) }))
	}

	if k.byList == nil {
		k.byList = map[listKey]keptWindow{}
	}
	k.byList[key] = keptWindow{window: w, since: time.Now()}
	return nil
}

func (k *keptWindows) expire() {
	k.mu.Lock()
	defer k.mu.Unlock()

	maps.DeleteFunc(k.byList, func(_ listKey, kept keptWindow) bool { return time.Since(kept.since) >= keptTime })
}
