package api

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"penstock/client/apitype"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

func TestTheShortResponseOfIngestIsTheSameJSON(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		result, want := rapid.Make[apitype.SendResult]().Draw(t, "result"), httptest.NewRecorder()
		result.Events = nil
		result.Conflicts = 0
		result.Conflicting = nil
		writeJSON(want, result)
		require.Equal(t, want.Body.String(), string(encodeCounts(&result)))
	})
}

// The count includes the test's request and recorder, and the state machine. It leaves net/http's server and Raft out.
func TestASingleEventTakesFewAllocations(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	allocations := testing.AllocsPerRun(500, func() {
		r, w := httptest.NewRequest("POST", "/v1/channels/orders/events", strings.NewReader(`{"n":1}`)), httptest.NewRecorder()
		r.RemoteAddr, r.Host, r.Header["Content-Type"] = "127.0.0.1:5555", "localhost:7070", typeJSON
		if s.api.ServeHTTP(w, r); w.Code != http.StatusOK {
			t.Fatal(w.Body)
		}
	})
	t.Logf("%.0f allocations", allocations)
	require.LessOrEqual(t, allocations, 90.0)
}
