package listen

import (
	"net/http"

	"penstock/node/api"
)

// counterKey finds a connection's lineCounter in its context.
type counterKey struct{}

// skipWatching stops net/http from watching the connection while events are committed.
//
// After each body, net/http reads one byte in the background to notice a client that leaves, and interrupts that read before the
// next request. That takes about a twentieth of the CPU time of a single event, whose request completes without its client anyway.
// So the lineCounter ends this read at once, with no bytes and no error. No other read asks for a single byte, because the
// others go through a buffer.
func skipWatching(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// Without a body, the background read has begun already.
		if r.ContentLength > 0 && api.IsIngest(r) {
			r.Context().Value(counterKey{}).(*lineCounter).unwatched = true
		}
		next.ServeHTTP(w, r)
	})
}
