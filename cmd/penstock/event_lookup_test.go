package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

const searchStoppedAt = "2025-01-02T03:04:05Z"

// oldHistory is a node whose events are found only by a second scan. Event "eN" is dead as letterID(N), "twice" is dead twice, and
// "done" was delivered. It counts the requests that look for events or dead letters.
func oldHistory(t *testing.T, hasLookup bool) (*fake, *atomic.Int64) {
	eventsWith := func(id string) []apitype.ExplainedEvent {
		event := func(state, letter string) apitype.ExplainedEvent {
			return apitype.ExplainedEvent{ID: id, Channel: "c", Readable: true, Deliveries: []apitype.Delivery{{Emitter: "a", State: state, DeadLetterID: letter}}}
		}
		switch n, err := strconv.Atoi(strings.TrimPrefix(id, "e")); {
		case err == nil:
			return []apitype.ExplainedEvent{event("dead", letterID(n))}
		case id == "twice":
			return []apitype.ExplainedEvent{event("dead", letterID(1)), event("dead", letterID(2))}
		case id == "done":
			return []apitype.ExplainedEvent{event("delivered", "")}
		}
		return nil
	}
	notFound := func(w http.ResponseWriter, kind, searchedBackTo string) {
		w.Header().Set("Content-Type", "application/problem+json")
		w.WriteHeader(http.StatusNotFound)
		fmt.Fprintf(w, `{"type":"urn:penstock:problem:%s","status":404,"searched_back_to":%q}`, kind, searchedBackTo)
	}

	var searches atomic.Int64
	mux := http.NewServeMux()
	mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, troubledLedger) })
	mux.HandleFunc("GET /v1/dlq/{id}", func(w http.ResponseWriter, _ *http.Request) {
		searches.Add(1)
		fmt.Fprint(w, `{"channel":"c","emitter":"a"}`)
	})
	mux.HandleFunc("GET /v1/events/{id}", func(w http.ResponseWriter, r *http.Request) {
		searches.Add(1)
		switch events := eventsWith(r.PathValue("id")); {
		case r.URL.Query().Get("until") != searchStoppedAt:
			notFound(w, apitype.KindNotFound, searchStoppedAt)
		case events == nil:
			notFound(w, apitype.KindNotFound, "")
		default:
			_ = json.NewEncoder(w).Encode(apitype.Explained{Events: events})
		}
	})
	mux.HandleFunc("POST /v1/lookup", func(w http.ResponseWriter, r *http.Request) {
		searches.Add(1)
		if !hasLookup {
			notFound(w, apitype.KindNoSuchRoute, "")
			return
		}

		var request apitype.LookupRequest
		var out apitype.LookedUp
		_ = json.NewDecoder(r.Body).Decode(&request)
		for _, id := range request.DeadLetterIDs {
			out.DeadLetters = append(out.DeadLetters, apitype.LetterEmitter{ID: id, Channel: "c", Emitter: "a"})
		}
		for _, id := range request.EventIDs {
			if request.Until != searchStoppedAt {
				out.SearchedBackTo = searchStoppedAt
			} else if events := eventsWith(id); events != nil {
				out.Events = append(out.Events, apitype.EventsWithID{ID: id, Events: events})
			}
		}
		_ = json.NewEncoder(w).Encode(out)
	})
	mux.HandleFunc("POST /v1/dlq/replay", func(w http.ResponseWriter, r *http.Request) {
		var request apitype.ActionRequest
		_ = json.NewDecoder(r.Body).Decode(&request)
		_ = json.NewEncoder(w).Encode(apitype.ActionResult{
			Counts:  map[string]int{"delivered": len(request.IDs)},
			Results: mapSlice(request.IDs, func(id string) apitype.ActionStatus { return apitype.ActionStatus{ID: id, Status: "delivered"} }),
		})
	})
	return serving(t, mux.ServeHTTP), &searches
}

func TestManyIDsAreLookedUpTogether(t *testing.T) {
	command := []string{"dlq", "replay", "c/a"}
	for n := range apitype.MaxLookupIDs {
		command = append(command, fmt.Sprint("e", n), "--id="+letterID(apitype.MaxLookupIDs+n))
	}

	f, searches := oldHistory(t, true)
	code, out, errs := cli(t, f, "", command...)
	require.Zero(t, code, errs)
	require.Equal(t, 2*apitype.MaxLookupIDs, strings.Count(out, "delivered"))
	require.EqualValues(t, 3, searches.Load(), "two scans for the events, and one request for the dead letters")
}

func TestManyIDsHaveTheSameResultsAtANodeWithoutLookup(t *testing.T) {
	for arguments, want := range map[string]string{
		"c/a e2 e1 e2":     letterID(2),
		"c/a e1 twice":     "is ambiguous",
		"c/a e1 done":      "it is delivered at c/a",
		"c/a e1 none done": `found no event with the producer's id "none"`,
		"c/b --id " + letterID(1) + "," + letterID(2): "belongs to c/a, not to c/b",
	} {
		run := func(hasLookup bool) string {
			f, _ := oldHistory(t, hasLookup)
			code, out, errs := cli(t, f, "", slices.Concat([]string{"dlq", "replay"}, strings.Fields(arguments))...)
			return strings.ReplaceAll(fmt.Sprint(code, out, errs), f.URL, "")
		}

		got := run(true)
		require.Contains(t, got, want)
		require.Equal(t, run(false), got)
	}
}

func TestExplainGoesOnUntilItFindsAnOldEvent(t *testing.T) {
	f, _ := oldHistory(t, false)
	code, out, errs := onScreen(t.Context(), f, "", nil, "explain", "done")
	require.Zero(t, code, errs)
	require.Contains(t, out, "delivered")
	require.Contains(t, errs, "searched back to "+searchStoppedAt)
}
