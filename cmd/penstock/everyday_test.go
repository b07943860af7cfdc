package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
)

func TestTablesFit120Columns(t *testing.T) {
	id, long := strings.Repeat("ab", 16), strings.Repeat("längst ", 30)
	at := time.Now().Add(-5 * time.Hour).Format(time.RFC3339Nano)
	f := newFake(t, map[string]string{
		"GET /v1/dlq": fmt.Sprintf(`{"dead_letters":[{"id":%q,"channel":"orders","emitter":"billing","position":"1234567.12","state":"dead",
			"class":"permanent","status":422,"dead_lettered_at":%q,"event_id":%[1]q,"reason":%[3]q}]}`, id, at, long),
		"GET /v1/audit":   fmt.Sprintf(`{"records":[{"seq":1,"ids":[%q],"at":%q,"action":"dlq.replay","request_id":%[1]q,"reason":%[3]q}]}`, id, at, long),
		"GET /v1/jobs":    fmt.Sprintf(`{"jobs":[{"id":%q,"emitter":%q}]}`, id, long),
		"GET /v1/jobs/j":  fmt.Sprintf(`{"id":%q,"failures":[{"reason":%q}]}`, id, long),
		"GET /v1/cluster": fmt.Sprintf(`{"members":[{"id":"penstock-0","http":%q,"raft":%[1]q}]}`, long),
		"GET /v1/channels/c/ledger": fmt.Sprintf(`{"channel":"c","balanced":true,
			"emitters":[{"emitter":%q,"accepted":123456789012,"delivered":123456789012,"balanced":true}]}`, long),
	})

	for verb, kept := range map[string]string{
		"dlq list": "\n" + id + " ", "audit": "5h ago", "cluster status": "penstock-0", "ledger c": "123456789012", "job list": id, "job show j": id,
	} {
		code, out, errs := onScreen(t.Context(), f, "", nil, strings.Fields(verb)...)
		require.Zero(t, code, errs)
		require.Contains(t, out, kept)
		for line := range strings.SplitSeq(out, "\n") {
			require.LessOrEqual(t, utf8.RuneCountInString(line), tableWidth, out)
		}

		_, out, _ = cli(t, f, "", strings.Fields(verb+" -o wide")...)
		require.Contains(t, out, long)
	}
}

// cancelOnWrite ends a command at its first line of a table.
type cancelOnWrite context.CancelFunc

func (cancel cancelOnWrite) Write(p []byte) (int, error) {
	if strings.Contains(string(p), "CHANNEL") {
		cancel()
	}
	return len(p), nil
}

func TestLedgerWatchEndsCleanlyOnInterrupt(t *testing.T) {
	f := newFake(t, map[string]string{"GET /v1/channels/c/ledger": `{"channel":"c","balanced":true}`})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	a := &app{stdout: cancelOnWrite(cancel), stderr: io.Discard}
	require.Zero(t, a.run(ctx, []string{"--addr", f.URL, "ledger", "c", "--watch"}))
	require.Error(t, ctx.Err())
}

func TestSendPassesTheOrderKey(t *testing.T) {
	keys := make(chan string, 1)
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		keys <- r.Header.Get("Penstock-Key")
		_, _ = io.WriteString(w, `{"index":1,"accepted":1}`)
	}))
	defer node.Close()
	code, _, errs := cli(t, nil, "{}\n", "--addr", node.URL, "send", "c", "--event-key", "50%41")
	require.Zero(t, code, errs)
	require.Equal(t, "50%2541", <-keys)
}
