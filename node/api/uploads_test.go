package api

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestABusySenderEvictsAGreedyAddressButNotTheOtherWayRound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var list uploads
		begin := func(address string, buffer int64) *upload {
			u := list.newUpload(t.Context(), func() {}, httptest.NewRecorder(), address)
			u.buffer.Store(buffer)
			list.all = append(list.all, u)
			return u
		}
		begin("slow", 1<<10)
		stalled := begin("greedy", 8<<20)
		begin("greedy", 8<<20)
		require.Nil(t, list.evictFor(begin("busy", 100<<10)), "all are within their grace")

		time.Sleep(uploadGrace)
		begin("other", 100<<10)
		require.Same(t, stalled, list.evictFor(begin("other", 0)), "its own upload is young")
		begin("greedy", 8<<20)
		require.Equal(t, "greedy", list.evictFor(begin("greedy", 0)).address)
		require.Nil(t, list.evictFor(begin("greedy", 0)), "only the old uploads of others are left")
	})
}

func TestAVerifiedSenderEvictsAddressesThatHoldLessThanItself(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var list uploads
		begin := func(address string, buffer int64) *upload {
			u := list.newUpload(t.Context(), func() {}, httptest.NewRecorder(), address)
			u.buffer.Store(buffer)
			list.all = append(list.all, u)
			return u
		}
		list.noteVerified("slow")
		begin("slow", 1<<10)
		stalled := begin("one of many", 64<<10)
		time.Sleep(uploadGrace)
		begin("busy", 1<<20)
		require.Nil(t, list.evictFor(begin("busy", 0)))

		list.noteVerified("busy")
		require.Same(t, stalled, list.evictFor(begin("busy", 0)))
		require.Nil(t, list.evictFor(begin("busy", 0)), "another verified sender keeps its upload")
	})
}

func TestUnreadExportsAreFew(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		read := make(chan struct{})
		defer close(read)
		for range maxPages / 2 {
			r := httptest.NewRequest("GET", "http://localhost/v1/dlq/export?all_nodes=0", nil)
			r.RemoteAddr = "127.0.0.1:1"
			go s.api.ServeHTTP(unreadWriter{httptest.NewRecorder(), read}, r)
			time.Sleep(time.Second)
		}
		s.get("/v1/dlq/export").problem(429, "overloaded")
	})
}

// unreadWriter blocks until its client reads.
type unreadWriter struct {
	http.ResponseWriter
	read <-chan struct{}
}

func (w unreadWriter) Flush() { <-w.read }
