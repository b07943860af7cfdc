package channelrestore

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/checkpoint"
	"penstock/fsm/command"
	"penstock/internal/spec"
	"penstock/node/storage/backup/archive"
	"penstock/node/storage/backup/chain"
)

// A node of 0.3.0 doesn't know that a copy can await its filter, so it would send an event that the filter has never selected.
func TestAChannelIsNotRestoredToALowerFeatureLevelThanItsBackups(t *testing.T) {
	for _, c := range []struct {
		backup, cluster uint64
		refused         bool
	}{{1, 1, false}, {1, 2, false}, {2, 2, false}, {2, 1, true}} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			_ = json.NewEncoder(w).Encode(map[string]any{"feature_level": c.cluster, "placeholder": true})
		}))
		t.Cleanup(server.Close)

		r := restoreFrom(t, backupAtLevel(t, c.backup), server.URL)
		r.DryRun = true
		_, err := r.Run(t.Context(), chain.Request{BeforeIndex: 100})
		if c.refused {
			require.ErrorContains(t, err, "feature level 2")
		} else {
			require.NoError(t, err, "%+v", c)
		}
	}
}

func restoreFrom(t *testing.T, backup []byte, address string) *Restore {
	api, err := client.New(client.Config{Addresses: []string{address}})
	require.NoError(t, err)
	t.Cleanup(func() { api.Close() })

	fetch := func(_ context.Context, _ chain.Request, use func(*chain.Fetched, io.Reader) error) error {
		return use(&chain.Fetched{}, bytes.NewReader(backup))
	}
	return &Restore{Client: api, Terminal: silentTerminal{}, Fetch: fetch, Channel: "c", Directory: t.TempDir()}
}

// backupAtLevel returns a backup of the ordered channel c, with one pending event for which the filter fails.
func backupAtLevel(t *testing.T, level uint64) []byte {
	store, err := checkpoint.Open(filepath.Join(t.TempDir(), "state"), checkpoint.Config{})
	require.NoError(t, err)
	defer store.Close()
	m, err := fsm.Open(store, fsm.Config{})
	require.NoError(t, err)

	entries := map[uint64]archive.Entry{}
	last := uint64(archive.MinBase)
	commit := func(c command.Command) {
		last++
		data := command.AppendEntry(nil, int64(last), [][]byte{command.Encode(c)})
		entries[last] = archive.Entry{Index: last, Term: 1, Command: true, Data: data}
		_, err := m.Apply(last, 1, data)
		require.NoError(t, err)
	}

	want, err := spec.ParseNamedJSON("c", []byte(`{"semantics": "at-least-once", "order": "total",
		"emitters": [{"name": "e", "kind": "stdout", "filter": "1 / data.n > 0"}]}`))
	require.NoError(t, err)
	commit(command.ClusterInit{ClusterID: [16]byte{1}, Name: "test"})
	commit(command.Feature{Level: level})
	commit(command.ChannelPut{Spec: want.Canonical()})

	channel, _ := m.Channel("c")
	key, _ := m.HashKey()
	events := []event.Event{{ID: "a", Source: "/s", Type: "t", DataKind: event.DataJSON, Data: []byte(`{"n": 0}`)}}
	body, err := event.EncodeRequest(nil, event.RequestHeader{ChannelIndex: channel.Index, SpecVersion: channel.Version}, key, events, nil, nil)
	require.NoError(t, err)
	commit(command.Request{Body: body})

	snapshot, err := m.Snapshot()
	require.NoError(t, err)
	defer snapshot.Close()
	var state, backup bytes.Buffer
	_, err = snapshot.WriteTo(&state)
	require.NoError(t, err)

	_, hash, _ := m.StateHash()
	header := archive.Header{Index: last, Term: 1, Base: archive.MinBase, BaseTerm: 1, StateHash: hash}
	require.NoError(t, archive.Write(&backup, header, &state, func(index uint64) (archive.Entry, error) { return entries[index], nil }))
	return backup.Bytes()
}
