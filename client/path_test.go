package client

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestNamesThatLookLikePartsOfAPathCanBeLookedUp(t *testing.T) {
	var name string
	mux := http.NewServeMux()
	mux.HandleFunc("GET /v1/events/{id...}", func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, `{"events":[{"id":%q}]}`, r.PathValue("id"))
	})
	mux.HandleFunc("GET /v1/channels/c/offsets/{source}/{partition}", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"position":7}`)
	})
	mux.HandleFunc("GET /v1/channels/c/offsets", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `{"offsets":[{"source":"s","partition":"0","position":1},{"source":"s","partition":%q,"position":7}]}`, name)
	})
	node := httptest.NewServer(mux)
	defer node.Close()

	c, err := New(Config{Addresses: []string{node.URL}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	for _, name = range []string{".", "..", "/", "../a"} {
		if x, err := c.Explain(t.Context(), name, ExplainOptions{}); err != nil || x.Events[0].ID != name {
			t.Errorf("explain %q: got %v, %v", name, x, err)
		}
		if o, ok, err := c.Offset(t.Context(), "c", "s", name); err != nil || !ok || o.Position != 7 {
			t.Errorf("offset of partition %q: got %v, %v, %v", name, o, ok, err)
		}
	}
}
