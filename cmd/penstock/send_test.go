package main

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSendReportsThatItSentNothing(t *testing.T) {
	f := newFake(t, nil)

	// The offset is after the second line, until a request commits the third.
	var committed atomic.Int64
	committed.Store(2)
	f.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, ".fingerprint") {
			fmt.Fprint(w, `{}`)
			return
		}
		if r.URL.Query().Get("partition") == "0" {
			committed.Store(3)
		}
		lines := committed.Load()
		fmt.Fprintf(w, `{"position":%d,"record":%d,"accepted":1}`, 2*lines, lines) // responds to both the offset and the events
	})

	code, _, errs := cli(t, f, "1\n2\n", "send", "c", "--source", "erp")
	require.Equal(t, 5, code, errs)
	require.Contains(t, errs, "nothing was sent")
	require.Contains(t, errs, "another producer")

	code, _, errs = cli(t, f, "", "send", "c")
	require.Equal(t, 5, code, errs)

	code, _, errs = cli(t, f, "1\n2\n3", "send", "c", "--source", "erp")
	require.Equal(t, 5, code, errs)
	require.Contains(t, errs, "line 3 was not sent")

	code, _, errs = cli(t, f, "1\n2\n3\n", "send", "c", "--source", "erp")
	require.Zero(t, code, errs)
	require.Contains(t, errs, "skipped the input up to 4:2")
}

func TestSendFailsIfOtherEventsTookItsIDs(t *testing.T) {
	f := newFake(t, map[string]string{"POST /v1/channels/c/events": `{"index":7,"accepted":1,"duplicates":1,"conflicts":1}`})
	code, out, errs := cli(t, f, "1\n2\n", "send", "c", "-o", "json")
	require.Equal(t, exitFailed, code)
	require.Contains(t, out, `"conflicts": 1`)
	require.Contains(t, errs, "1 of 2 events will not be delivered")
}

func TestSendContinuesAfterARequestOfConflicts(t *testing.T) {
	code, out, errs := cli(t, rejectingInTurn(t, "422 reused-id"), "1\n2\n3\n", "send", "c", "--batch-events", "1", "-o", "json")
	require.Equal(t, exitFailed, code)
	require.JSONEq(t, `{"sent":3,"accepted":2,"duplicates":1,"conflicts":1,"poisoned":0,"retries":0,"unknown":0,"bytes":3,"last_index":7}`, out)
	require.Contains(t, errs, "1 of 3 events will not be delivered")
}

func TestSendReportsConflictsBesideALaterFailure(t *testing.T) {
	code, _, errs := cli(t, rejectingInTurn(t, "422 reused-id", "400 bad-event"), "1\n2\n", "send", "c", "--batch-events", "1")
	require.Equal(t, exitFailed, code)
	require.Contains(t, errs, "bad-event")
	require.Contains(t, errs, "1 of 1 events will not be delivered")
}

// rejectingInTurn responds with each of the problems once, and then accepts one event for each request.
func rejectingInTurn(t *testing.T, problems ...string) *fake {
	var requests atomic.Int64
	f := newFake(t, nil)
	f.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		n := int(requests.Add(1))
		if n > len(problems) {
			fmt.Fprint(w, `{"index":7,"accepted":1}`)
			return
		}

		var status int
		var kind string
		_, _ = fmt.Sscan(problems[n-1], &status, &kind)
		w.Header().Set("Content-Type", "application/problem+json")
		w.WriteHeader(status)
		fmt.Fprintf(w, `{"type":"urn:penstock:problem:%s","committed":"no"}`, kind)
	})
	return f
}
