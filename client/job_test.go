package client

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"

	"penstock/client/apitype"
)

func TestAJobPreviewContinuesUntilItIsComplete(t *testing.T) {
	byCursor := map[string]apitype.JobPreview{
		"":  {Selected: 1, Next: "a"},
		"a": {Selected: 2, Next: "b"},
		"b": {Selected: 3, Complete: true},
	}
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var req apitype.JobRequest
		if err := json.NewDecoder(r.Body).Decode(&req); err != nil || !req.DryRun {
			t.Errorf("got the request %+v and the error %v, want a dry run", req, err)
		}
		_ = json.NewEncoder(w).Encode(byCursor[req.Cursor])
	}))
	defer node.Close()

	c, err := New(Config{Addresses: []string{node.URL}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	var seen []uint64
	last, err := c.WatchJobPreview(t.Context(), apitype.JobRequest{}, func(p apitype.JobPreview) { seen = append(seen, p.Selected) })
	if err != nil || last.Selected != 3 || !slices.Equal(seen, []uint64{1, 2}) {
		t.Errorf("got %+v and the error %v after the counts %v, want 3 after 1 and 2", last, err, seen)
	}
}
