package node

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/destination"
)

func (r *running) do(method, path, body string) (int, map[string]any) {
	r.t.Helper()
	req, err := http.NewRequest(method, "http://"+r.cfg.Node.HTTP+path, strings.NewReader(body))
	require.NoError(r.t, err)
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("X-Request-Id", "r-1")
	resp, err := bubble.Client(r.t).Do(req)
	require.NoError(r.t, err)
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	require.NoError(r.t, err)
	out := map[string]any{}
	if len(b) > 0 && b[0] == '{' {
		require.NoError(r.t, json.Unmarshal(bytes.SplitN(b, []byte("\n"), 2)[0], &out))
	}
	return resp.StatusCode, out
}

func (r *running) letters() []map[string]any {
	r.t.Helper()
	status, out := r.do(http.MethodGet, "/v1/dlq", "")
	require.Equal(r.t, 200, status)
	var all []map[string]any
	for _, x := range out["dead_letters"].([]any) {
		all = append(all, x.(map[string]any))
	}
	return all
}

func (r *running) row() map[string]any {
	r.t.Helper()
	status, out := r.do(http.MethodGet, "/v1/channels/orders/ledger", "")
	require.Equal(r.t, 200, status)
	require.Equal(r.t, true, out["balanced"])
	return out["emitters"].([]any)[0].(map[string]any)
}

func soon(t *testing.T, what string, ok func() bool) {
	t.Helper()
	require.Eventually(t, ok, 20*time.Second, 20*time.Millisecond, what)
}

// The test follows dead letters on one node, through the HTTP API and with a webhook receiver. It covers
// listing, rejected requests, dry run, replay, discard, audit, ledger, export, a restart and a lost volume.
func TestDeadLettersAreReplayedDiscardedAndAudited(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var receiver destination.Server
		web := bubble.Server(t, &receiver)
		receiver.Script("it", destination.Step{Status: 400})
		cfg := single(t)
		r := start(t, cfg)
		status, out := r.do(http.MethodPut, "/v1/channels/orders", fmt.Sprintf(
			`{"name":"orders","semantics":"at-least-once","order":"none","emitters":[{"name":"billing","kind":"webhook","webhook":{"url":%q}}]}`, web.URL+"/hook/it"))
		require.Equal(t, 201, status, out)
		for i := range 6 {
			status, out := r.do(http.MethodPost, "/v1/channels/orders/events", fmt.Sprintf(`{"n":%d}`, i))
			require.Equal(t, 200, status, out)
		}
		soon(t, "six dead letters", func() bool { return len(r.letters()) == 6 })
		var ids []string
		for _, l := range r.letters() {
			ids = append(ids, l["id"].(string))
		}
		list := func(ids ...string) string {
			b, _ := json.Marshal(ids)
			return string(b)
		}

		// Rejected, and on record.
		status, out = r.do(http.MethodPost, "/v1/dlq/replay", `{"ids":`+list(make([]string, 51)...)+`}`)
		require.Equal(t, 400, status, out)
		status, _ = r.do(http.MethodPost, "/v1/dlq/discard", `{"ids":`+list(ids[0])+`}`)
		require.Equal(t, 400, status, "a discard needs a reason")
		status, out = r.do(http.MethodGet, "/v1/audit?action=dlq.*", "")
		require.Equal(t, 200, status)
		require.Len(t, out["records"], 2)
		require.Equal(t, "rejected", out["records"].([]any)[0].(map[string]any)["result"])

		// A destination that still rejects events; a dry run.
		status, out = r.do(http.MethodPost, "/v1/dlq/replay", `{"ids":`+list(ids[0], ids[0], "00")+`,"dry_run":true}`)
		require.Equal(t, 200, status)
		require.Equal(t, map[string]any{"would_replay": 2.0, "not_found": 1.0}, out["counts"])
		sent := len(receiver.Received("it"))
		status, out = r.do(http.MethodPost, "/v1/dlq/replay", `{"ids":`+list(ids[0])+`,"reason":"try"}`)
		require.Equal(t, 200, status)
		require.Equal(t, map[string]any{"failed": 1.0}, out["counts"], out)
		require.Len(t, receiver.Received("it"), sent+1)
		soon(t, "the failed replay shows", func() bool {
			_, out = r.do(http.MethodGet, "/v1/dlq/"+ids[0], "")
			failures, _ := out["failures"].([]any)
			return len(failures) == 2 && failures[1].(map[string]any)["status"] == 400.0
		})

		// It is fixed: replayed under the same ids.
		before := receiver.Received("it")
		receiver.Script("it")
		status, out = r.do(http.MethodPost, "/v1/dlq/replay", `{"ids":`+list(ids[0], ids[1])+`,"reason":"fixed"}`)
		require.Equal(t, 200, status)
		require.Equal(t, map[string]any{"delivered": 2.0}, out["counts"], out)
		require.NotContains(t, fmt.Sprint(out), `"n"`, "no payload leaves through a replay")
		intent := out["intent"]
		for _, again := range receiver.Received("it") {
			found := false
			for _, first := range before {
				found = found || (first.WebhookID == again.WebhookID && first.BatchID == again.BatchID)
			}
			require.True(t, found, "a replay carries the ids of the first attempt")
		}
		status, out = r.do(http.MethodPost, "/v1/dlq/replay", `{"ids":`+list(ids[0])+`}`)
		require.Equal(t, 200, status)
		require.Equal(t, map[string]any{"resolved": 1.0}, out["counts"])
		status, out = r.do(http.MethodGet, "/v1/dlq/"+ids[0], "")
		require.Equal(t, 200, status)
		require.Equal(t, "replayed", out["state"], "a lookup shows the letter's outcome")

		status, out = r.do(http.MethodPost, "/v1/dlq/discard", `{"ids":`+list(ids[2])+`,"reason":"a test order"}`)
		require.Equal(t, 200, status)
		require.Equal(t, map[string]any{"discarded": 1.0}, out["counts"], out)
		row := r.row()
		require.Equal(t, 2.0, row["delivered"])
		require.Equal(t, 3.0, row["dead"])
		require.Equal(t, 1.0, row["discarded"])

		status, out = r.do(http.MethodGet, "/v1/audit?action=dlq.replay&order=newest", "")
		require.Equal(t, 200, status)
		var success map[string]any
		for _, x := range out["records"].([]any) {
			if rec := x.(map[string]any); rec["id"] == intent {
				success = rec
			}
		}
		require.Equal(t, "success", success["result"])
		require.Equal(t, "fixed", success["reason"])
		require.Equal(t, "r-1", success["request_id"])
		require.Equal(t, false, success["open"])

		// A paused emitter attempts nothing until it is resumed.
		status, out = r.do(http.MethodPost, "/v1/emitters/orders/billing/pause", `{"reason":"maintenance"}`)
		require.Equal(t, 200, status, out)
		status, _ = r.do(http.MethodPost, "/v1/emitters/orders/nobody/pause", "")
		require.Equal(t, 404, status)
		soon(t, "it stops here", func() bool {
			_, out := r.do(http.MethodPost, "/v1/dlq/replay", `{"ids":`+list(ids[3])+`,"dry_run":true}`)
			return fmt.Sprint(out["counts"]) == "map[forbidden:1]"
		})
		status, _ = r.do(http.MethodPost, "/v1/emitters/orders/billing/resume", "")
		require.Equal(t, 200, status)

		// The volume catches up, the export matches its files, and the audit trail is in a file.
		volume := cfg.DeadLetterDirectory()
		lines := func() (all []string) {
			files, _ := filepath.Glob(filepath.Join(volume, "*.jsonl"))
			for _, f := range files {
				b, err := os.ReadFile(f)
				require.NoError(t, err)
				all = append(all, strings.SplitAfter(strings.TrimSuffix(string(b), "\n"), "\n")...)
			}
			return all
		}
		soon(t, "resolved records go", func() bool { return !strings.Contains(strings.Join(lines(), ""), ids[0]) })
		status, exported := r.request(http.MethodGet, "/v1/dlq/export?channel=orders", "", http.NoBody)
		require.Equal(t, 200, status)
		for _, id := range ids[3:] {
			require.Contains(t, exported, id)
		}
		soon(t, "the trail is mirrored", func() bool {
			b, _ := os.ReadFile(filepath.Join(cfg.Node.DataDir, "audit.jsonl"))
			return strings.Contains(string(b), fmt.Sprint(intent)) && strings.Contains(string(b), `"result":"success"`)
		})
		r.stop()
		require.NoError(t, r.wait())

		// The whole volume is lost. The node rebuilds it from the state and the log.
		require.NoError(t, os.RemoveAll(volume))
		r = start(t, cfg)
		soon(t, "rebuilt", func() bool {
			text := strings.Join(lines(), "")
			return strings.Contains(text, ids[3]) && strings.Contains(text, ids[4]) && strings.Contains(text, ids[5])
		})
		require.Len(t, r.letters(), 3)
		soon(t, "the owner has started", func() bool {
			status, out = r.do(http.MethodPost, "/v1/dlq/replay", `{"ids":`+list(ids[3:]...)+`}`)
			require.Equal(t, 200, status)
			return out["counts"].(map[string]any)["not_sent"] == nil
		})
		require.Equal(t, map[string]any{"delivered": 3.0}, out["counts"], out)
		row = r.row()
		require.Equal(t, 5.0, row["delivered"])
		require.Equal(t, 0.0, row["dead"])
		require.Equal(t, 1.0, row["discarded"])
		require.Equal(t, 0.0, row["pending"])
		r.stop()
		require.NoError(t, r.wait())
	})
}
