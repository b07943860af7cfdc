package pending

import "slices"

// window is the stretch of a list that one page examines. Its events are added in any order. It shrinks from its end if they
// don't fit on a page, or can't be read in time, so that the page always covers a whole stretch.
type window struct {
	places []Cursor // in the order of the list
	limit  int      // of found
	late   bool     // it has shrunk for lack of time

	found []Delayed // the selected events; after trim, in the order of the list
	bytes int       // of found
}

func (w *window) has(place Cursor) bool {
	return len(w.places) > 0 && place.compare(w.places[len(w.places)-1]) <= 0
}

// endBefore removes a place and all later ones.
func (w *window) endBefore(place Cursor) {
	end, _ := slices.BinarySearchFunc(w.places, place, Cursor.compare)
	w.places = w.places[:end]
}

// add keeps a selected event. The window holds at most two pages of them.
func (w *window) add(d Delayed) {
	w.found = append(w.found, d)
	w.bytes += d.bytes()
	if len(w.found) > 2*w.limit || w.bytes > 2*maxPageBytes {
		w.trim()
	}
}

// trim sorts the selected events, and ends the window before the first one that doesn't fit on the page.
func (w *window) trim() {
	slices.SortFunc(w.found, func(a, b Delayed) int { return a.place().compare(b.place()) })

	w.bytes = 0
	for i, d := range w.found {
		if i == w.limit || w.bytes >= maxPageBytes || !w.has(d.place()) {
			w.endBefore(d.place())
			w.found = w.found[:i]
			return
		}
		w.bytes += d.bytes()
	}
}

// nextSize returns the size for the window after this one, which began with the given size.
func (w *window) nextSize(size int) int {
	if w.late {
		return max(size/windowShrink, 1)
	}
	if len(w.found) == 0 {
		return maxWindow
	}

	// Aim higher than the share so far suggests, because a window that falls short costs another pass over the log.
	const headroom = 2
	return min(headroom*len(w.places)*w.limit/len(w.found), maxWindow)
}
