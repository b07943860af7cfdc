package client

import (
	"encoding/json"
	"net/http"
	"strconv"
	"testing"

	"penstock/client/apitype"
)

func TestASmallLimitDoesNotShrinkThePagesOfASelectiveList(t *testing.T) {
	// Like a node of 0.3.0, this one examines as many events as the limit says. None of them matches.
	const delayed = 5000
	n := serve(t, func(w http.ResponseWriter, r *http.Request) {
		examined, _ := strconv.Atoi(r.URL.Query().Get("after"))
		limit, err := strconv.Atoi(r.URL.Query().Get("limit"))
		if err != nil {
			limit = maxPage
		}

		var page apitype.DelayedPage
		if examined += limit; examined < delayed {
			page.Next = strconv.Itoa(examined)
		}
		noError(t, json.NewEncoder(w).Encode(page))
	})
	c, err := New(Config{Addresses: []string{n.URL}})
	noError(t, err)
	defer c.Close()

	_, err = c.Delayed(t.Context(), "later", DelayedFilter{PendingSelector: apitype.PendingSelector{Type: "rare"}, Limit: 2})
	noError(t, err)

	if requests, most := n.hits.Load(), int64(1+delayed/maxPage); requests > most {
		t.Fatalf("%d requests, want at most %d", requests, most)
	}
}
