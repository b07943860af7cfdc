package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
)

// members is a fake node. It responds to the first membership change with an unknown outcome, and rejects a second. It
// applies the change after the first poll of its members, if at all.
type members struct {
	asked   atomic.Int64
	present atomic.Bool
	pending atomic.Bool // the change has been accepted, but is not visible yet
	makes   bool
}

func (m *members) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method == http.MethodGet {
		list := `{"id":"n1","suffrage":"voter"}`
		if m.present.Load() {
			list += `,{"id":"n4","suffrage":"nonvoter"}`
		}
		fmt.Fprintf(w, `{"leader":"n1","members":[%s]}`, list)
		if m.pending.Swap(false) {
			m.present.Store(!m.present.Load())
		}
		return
	}
	status, kind, committed := 504, "unknown-outcome", "unknown"
	if m.asked.Add(1) > 1 {
		status, kind, committed = 409, "conflict", "no"
	} else if m.makes {
		m.pending.Store(true)
	}
	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(status)
	fmt.Fprintf(w, `{"type":"urn:penstock:problem:%s","title":"t","status":%d,"detail":"d","committed":%q}`, kind, status, committed)
}

// After an unknown outcome the command polls the members. A retry would be rejected, and would not reveal the first
// outcome.
func TestMembershipChangeWithUnknownOutcomeIsPolledNotRetried(t *testing.T) {
	for _, c := range []struct {
		name    string
		present bool
		change  func(a *app, c *client.Client) error
	}{
		{"join", false, func(a *app, c *client.Client) error { return a.addNonvoter(context.Background(), c, "n4") }},
		{"remove", true, func(_ *app, c *client.Client) error {
			return (&app{stderr: io.Discard}).removeMember(context.Background(), c, "n4", client.MemberOptions{})
		}},
	} {
		for _, makes := range []bool{true, false} {
			t.Run(fmt.Sprint(c.name, " is made: ", makes), func(t *testing.T) {
				if !makes { // only these cases wait until the command gives up
					shorten(t, &retryTimeout, 100*time.Millisecond)
				}
				m := &members{makes: makes}
				m.present.Store(c.present)
				n := httptest.NewServer(m)
				defer n.Close()
				cl, err := client.New(client.Config{Addresses: []string{n.URL, n.URL}})
				require.NoError(t, err)
				defer cl.Close()
				err = c.change(&app{}, cl)
				if makes {
					require.NoError(t, err)
				} else {
					require.True(t, client.Unknown(err), "%v", err)
				}
			})
		}
	}
}

// The command waits for a node that has just started. Its polls must not each cause a rejection and an audit record.
func TestJoinAsksAgainWhenTheClusterKnowsTheNode(t *testing.T) {
	var asked, looked atomic.Int64
	n := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch known := looked.Load() >= 5; {
		case r.Method == http.MethodGet && known:
			fmt.Fprint(w, `{"leader":"n1","members":[{"id":"n1"}],"known":[{"id":"n4"}]}`)
		case r.Method == http.MethodGet:
			looked.Add(1)
			fmt.Fprint(w, `{"leader":"n1","members":[{"id":"n1"}],"known":[]}`)
		case asked.Add(1) == 1 || !known:
			w.Header().Set("Content-Type", "application/problem+json")
			w.WriteHeader(http.StatusConflict)
			fmt.Fprint(w, `{"type":"urn:penstock:problem:unknown-node","status":409,"detail":"any words","committed":"no"}`)
		}
	}))
	defer n.Close()
	cl, err := client.New(client.Config{Addresses: []string{n.URL}})
	require.NoError(t, err)
	defer cl.Close()
	require.NoError(t, (&app{stderr: io.Discard}).addNonvoter(t.Context(), cl, "n4"))
	require.EqualValues(t, 2, asked.Load())
}
