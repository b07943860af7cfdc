package console

import (
	"encoding/json"
	"html"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

// followed is a channel with one event in each log entry, and a page that follows it.
type followed struct {
	t       *testing.T
	console *Console
	states  []string // of the event at each index, from 1

	address  string // of the next refresh
	examined int    // events, by the last refresh
}

func follow(t *testing.T, state string, states ...string) *followed {
	f := &followed{t: t, states: slices.Concat([]string{"", "resolved"}, states), address: "events?channel=a&tail=1&state=" + state}
	f.console = withAPI("ours", nil)
	f.console.cfg.API = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/v1/whoami":
			_, _ = w.Write([]byte(`{"name": "ada", "roles": [{"role": "viewer"}, {"role": "consumer"}]}`))
		case "/v1/channels":
			_, _ = w.Write([]byte(`{"channels":[{"name":"a"}]}`))
		case "/v1/channels/a/search":
			_ = json.NewEncoder(w).Encode(f.search(r))
		default:
			emptyResponse(w, r)
		}
	})

	f.refresh()
	return f
}

func (f *followed) search(r *http.Request) apitype.SearchResult {
	q := r.URL.Query()
	after, _ := strconv.ParseUint(q.Get("after"), 10, 64)
	before, _ := apitype.ParsePosition(q.Get("before"))
	limit, _ := strconv.Atoi(q.Get("limit"))

	page := apitype.SearchResult{ToIndex: uint64(len(f.states) - 1)}
	for index := page.ToIndex; index > after && page.Next.IsZero(); index-- {
		at := apitype.Position{Index: index}
		if !before.IsZero() && at.Compare(before) >= 0 {
			continue
		}

		f.examined++
		if f.states[index] == q.Get("delivery") {
			page.Events = append(page.Events, apitype.FoundEvent{Position: at, Seq: index})
		}
		if len(page.Events) == max(limit, 50) {
			page.Next = at
		}
	}
	return page
}

// add returns the index of a new event.
func (f *followed) add(state string) int {
	f.states = append(f.states, state)
	return len(f.states) - 1
}

// refresh returns the ids of the rows.
func (f *followed) refresh() (rows []string) {
	f.examined = 0
	status, page := pageOf(f.console, "GET", f.address, "")
	require.Equal(f.t, http.StatusOK, status, page)

	f.address = html.UnescapeString(regexp.MustCompile(`data-from="([^"]+)"`).FindStringSubmatch(page)[1])
	for _, match := range regexp.MustCompile(`<tr id="([^"]+)"`).FindAllStringSubmatch(page, -1) {
		rows = append(rows, match[1])
	}
	return rows
}

func rowOf(index int) string { return "at-" + strconv.Itoa(index) + ".0" }

func TestAnEventThatStaysPendingDoesNotSlowFollowLive(t *testing.T) {
	f := follow(t, "dead")
	stuck := f.add("pending")
	for range 1000 {
		f.add("delivered")
	}
	require.Empty(t, f.refresh())

	require.Empty(t, f.refresh())
	require.Less(t, f.examined, 5)

	f.states[stuck] = "dead"
	require.Equal(t, []string{rowOf(stuck)}, f.refresh())
	require.Empty(t, f.refresh())
	require.Zero(t, f.examined)
}

func TestFollowLiveShowsADeadLetterThatAReplayDelivers(t *testing.T) {
	f := follow(t, "delivered", "dead", "delivered")
	require.Empty(t, f.refresh())

	f.states[2] = "delivered"
	require.Equal(t, []string{rowOf(2)}, f.refresh())
}

func TestFollowLiveKeepsABacklogInOneRun(t *testing.T) {
	f := follow(t, "dead")
	oldest := f.add("pending")
	for range 3 * unsettledPageEvents {
		f.add("pending")
	}
	for range 3 {
		require.Empty(t, f.refresh())
		require.Regexp(t, `watch=[\d.]+-[\d.]+$`, f.address)
	}

	f.states[oldest] = "dead"
	require.Equal(t, []string{rowOf(oldest)}, f.refresh())
}

func TestFollowLiveWatchesScatteredEventsOrSaysThatItCannot(t *testing.T) {
	scatter := func(f *followed) (oldest int) {
		oldest = f.add("pending")
		for range maxWatchedRuns {
			f.add("filtered")
			f.add("pending")
		}
		return oldest
	}

	f := follow(t, "dead")
	oldest := scatter(f)
	require.Empty(t, f.refresh())
	f.states[oldest] = "dead"
	require.Equal(t, []string{rowOf(oldest)}, f.refresh())

	f = follow(t, "delivered")
	scatter(f)
	require.Equal(t, []string{"lost-track"}, f.refresh())
}
