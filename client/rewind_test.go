package client

import (
	"fmt"
	"net/http"
	"sync/atomic"
	"testing"

	"penstock/client/apitype"
)

// taggedCursor is the end of the first page of rewindingNode.
var taggedCursor = apitype.Position{Index: 9, Ordinal: apitype.TagFlag | 77}

// rewindingNode serves the events at 5.0 and 7.0, and then goes back to a log that has others. Those below the
// index 6 have expired.
func rewindingNode(t *testing.T, breaksFirstPage bool) *Client {
	return connect(t, serve(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Penstock-Applied", "99")
		switch r.URL.Query().Get("from") {
		case "":
			w.Header().Set("Penstock-Next", taggedCursor.String())
			fmt.Fprint(w, line(5, 0)+line(7, 0))
			if breaksFirstPage {
				w.(http.Flusher).Flush()
				panic(http.ErrAbortHandler)
			}
		case taggedCursor.String():
			w.Header().Set("Content-Type", "application/problem+json")
			w.WriteHeader(http.StatusGone)
			fmt.Fprint(w, `{"type":"urn:penstock:problem:rewound","status":410,"first":3}`)
		case "3.0":
			w.Header().Set("Content-Type", "application/problem+json")
			w.WriteHeader(http.StatusGone)
			fmt.Fprint(w, `{"type":"urn:penstock:problem:gone","status":410,"first":6}`)
		case "6.0":
			fmt.Fprint(w, line(6, 0)+line(8, 0))
		default:
			problem(w, http.StatusNotFound, apitype.KindNoSuchChannel, "the end of the test")
		}
	}).URL)
}

func TestFollowGoesBackWithTheLogAndSaysSo(t *testing.T) {
	for _, breaksFirstPage := range []bool{false, true} {
		var rewinds []apitype.Position
		options := TailOptions{Follow: true, OnRewind: func(from apitype.Position) { rewinds = append(rewinds, from) }}
		events, _ := collect(rewindingNode(t, breaksFirstPage).Events(ctx, "c", options))

		var ids []string
		for _, e := range events {
			ids = append(ids, e.ID)
		}
		equal(t, []string{"e5-0", "e7-0", "e6-0", "e8-0"}, ids)
		equal(t, []apitype.Position{{Index: 3}}, rewinds)
	}
}

func TestAReadToTheEndReportsThatTheLogHasGoneBack(t *testing.T) {
	_, err := collect(rewindingNode(t, false).Events(ctx, "c", TailOptions{}))

	first, gone := Gone(err)
	holds(t, gone, err)
	equal(t, uint64(3), first)
}

func TestFollowNoticesARewindInAnOutageThatBeginsAfterABrokenPage(t *testing.T) {
	var restored atomic.Bool
	c := connect(t, serve(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Penstock-Applied", "99")
		switch from := r.URL.Query().Get("from"); {
		case from == "":
			w.Header().Set("Penstock-Next", taggedCursor.String())
			fmt.Fprint(w, line(5, 0)+line(7, 0))
			w.(http.Flusher).Flush()
			panic(http.ErrAbortHandler)
		case from == taggedCursor.String() && !restored.Load():
			w.Header().Set("Penstock-Next", from)
		case from == "7.1" && !restored.Load():
			// This page has no events and no tag, like that of a node which is stopping and hasn't reached the cursor.
			w.Header().Set("Penstock-Next", from)
			restored.Store(true)
		case from == taggedCursor.String():
			w.Header().Set("Content-Type", "application/problem+json")
			w.WriteHeader(http.StatusGone)
			fmt.Fprint(w, `{"type":"urn:penstock:problem:rewound","status":410,"first":6}`)
		case from == "6.0":
			fmt.Fprint(w, line(6, 0)+line(8, 0))
		case from == "7.1":
			fmt.Fprint(w, line(8, 0))
		default:
			problem(w, http.StatusNotFound, apitype.KindNoSuchChannel, "the end of the test")
		}
	}).URL)

	var rewinds []apitype.Position
	options := TailOptions{Follow: true, OnRewind: func(from apitype.Position) { rewinds = append(rewinds, from) }}
	events, _ := collect(c.Events(ctx, "c", options))

	var ids []string
	for _, e := range events {
		ids = append(ids, e.ID)
	}
	equal(t, []string{"e5-0", "e7-0", "e6-0", "e8-0"}, ids)
	equal(t, []apitype.Position{{Index: 6}}, rewinds)
}
