package channelrestore

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"path"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/internal/spec"
	"penstock/node/storage/backup/salvage"
)

func TestARestoreChoosesAmongTheDeletionsThatMayHaveHappened(t *testing.T) {
	orders := []string{"orders"}
	deletions := possibleDeletions([]apitype.AuditRecord{
		{Seq: 6, IDs: orders, Result: fsm.AuditRejected},
		{Seq: 5, IDs: []string{"orders/hook"}, Result: fsm.AuditSuccess},
		{Seq: 4, IDs: orders, Open: true},
		{Seq: 3, IDs: orders, Result: fsm.AuditUnknown},
		{Seq: 2, IDs: orders, Result: fsm.AuditSuccess},
	}, "orders")

	for flag, want := range map[uint64]uint64{0: 4, 3: 3, 2: 2} {
		got, err := (&Restore{DeletionSeq: flag}).chooseDeletion(deletions)
		require.NoError(t, err)
		require.Equal(t, want, got.Seq)
	}
	_, err := (&Restore{DeletionSeq: 6}).chooseDeletion(deletions)
	require.ErrorContains(t, err, "audit record 6 is not a deletion")
}

func TestARestoreWarnsOfTheSourcesAsTheyAreNow(t *testing.T) {
	responses := map[string]any{
		"restore": apitype.RestoreProgress{ID: "01", Copied: 1, Total: 1},
		"sources": map[string]any{"sources": []apitype.Source{{Name: "a", State: "running"}, {Name: "b", State: "paused"}}},
		"ledger":  struct{}{},
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(responses[path.Base(r.URL.Path)])
	}))
	defer server.Close()
	api, err := client.New(client.Config{Addresses: []string{server.URL}})
	require.NoError(t, err)
	defer api.Close()

	old := &salvage.Channel{}
	old.Spec.Sources = []spec.Source{{Name: "a"}, {Name: "b"}}
	warnings, err := (&Restore{Client: api, Channel: "orders"}).stateWarnings(t.Context(), old)
	require.NoError(t, err)
	require.Len(t, warnings, 2)
	require.Contains(t, warnings[0], "source a is not paused")
	require.Contains(t, warnings[1], "source b is paused")
}

func TestAnInterruptedRestoreReleasesOnlyAnExistingChannelWithoutCopies(t *testing.T) {
	interrupted, cancel := context.WithCancel(t.Context())
	cancel()

	for progress, want := range map[string]bool{
		`{}`:                                true,
		`{"holds":true,"placeholder":true}`: false,
		`{"id":"01","total":2}`:             false,
	} {
		var released atomic.Bool
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			var request apitype.RestoreRequest
			if json.NewDecoder(r.Body).Decode(&request) == nil && request.Release {
				released.Store(true)
			}
			w.Header().Set("Content-Type", "application/json")
			_, _ = io.WriteString(w, progress)
		}))
		c, err := client.New(client.Config{Addresses: []string{server.URL}})
		require.NoError(t, err)

		r := &Restore{Client: c, Terminal: silentTerminal{}, Channel: "c"}
		r.release(interrupted)
		c.Close()
		server.Close()
		require.Equal(t, want, released.Load(), progress)
	}
}

type silentTerminal struct{}

func (silentTerminal) Notef(string, ...any) {}
func (silentTerminal) Warn([]string)        {}
func (silentTerminal) NewBar() Bar          { return silentBar{} }

type silentBar struct{}

func (silentBar) Show(uint64, uint64, string) {}
func (silentBar) End()                        {}
