package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/spec"
)

func TestSendReportsThatItSentNothing(t *testing.T) {
	f := newFake(t, nil)

	// The offset is after the second line, until a request commits the third.
	var committed atomic.Int64
	committed.Store(2)
	f.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, ".checksums") || strings.HasSuffix(r.URL.Path, ".fingerprint") {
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

const pricedChannel = `{"name":"c","semantics":"at-least-once","order":"none","schema":{"required":["price"]}}`

func TestADryRunOfSendReportsEveryInvalidEventAndSendsNothing(t *testing.T) {
	f := newFake(t, map[string]string{"GET /v1/channels/c": `{"name":"c","spec":` + pricedChannel + `}`})
	code, out, errs := cli(t, f, "{\"price\":1}\n{}\noops\n{\"price\":2}\n", "send", "c", "--dry-run", "--source", "s", "--batch-events", "1", "-o", "json")

	require.Equal(t, exitFailed, code)
	require.JSONEq(t, `{"dry_run":true,"would_send":2,"invalid":2,"poisoned":0,"bytes":22}`, out)
	require.Contains(t, errs, "standard input:2: 400 bad-event: data: does not satisfy")
	require.Contains(t, errs, "standard input:3: invalid JSON")
	require.Empty(t, f.changes())
}

func TestAProducerCanMakeADryRunWithoutTheSpec(t *testing.T) {
	f := newFake(t, map[string]string{"GET /v1/channels/c": "403 forbidden"})
	code, _, errs := cli(t, f, "{}\n", "send", "c", "--dry-run")
	require.Zero(t, code, errs)
	require.Contains(t, errs, "not checked against its schema")
}

func TestSendFailsAfterSkippingInvalidLines(t *testing.T) {
	code, out, errs := cli(t, rejectingInTurn(t), "1\noops\n3\n", "send", "c", "--skip-invalid", "--rate", "1000/s", "-o", "json")
	require.Equal(t, exitFailed, code)
	require.Contains(t, out, `"sent": 2`)
	require.Contains(t, errs, "standard input:2: invalid JSON")
	require.Contains(t, errs, "skipped 1 invalid event")
}

func TestADocumentWithoutTheArrayToSplitIsAnInvalidEvent(t *testing.T) {
	const splitting = `{"name":"c","semantics":"at-least-once","order":"none","split":"/rows"}`
	f := newFake(t, map[string]string{"GET /v1/channels/c": `{"name":"c","spec":` + splitting + `}`})
	pages := "{\n \"rows\": [1]\n}\n{\n \"error\": 429\n}\n{\n \"rows\": [2, 3]\n}\n"

	code, out, errs := cli(t, f, pages, "send", "c", "--dry-run", "-o", "json")
	require.Equal(t, exitFailed, code)
	require.Contains(t, errs, "standard input:4: 400 bad-event: split: the body has nothing at /rows")
	require.Contains(t, out, `"would_send": 3`)
}

func TestChannelTestFindsTheEventsThatSendWouldSend(t *testing.T) {
	const splitting = `{"name":"c","semantics":"at-least-once","order":"none","split":"/"}`
	const ce = `{"specversion":"1.0","id":"a","source":"/s","type":"t"}`
	dir := t.TempDir()
	write := func(name, text string) string {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
		return filepath.Join(dir, name)
	}
	specFile := write("c.yaml", `{"channels":[`+splitting+`]}`)
	f := newFake(t, map[string]string{"GET /v1/channels/c": `{"name":"c","spec":` + splitting + `}`})

	for file, want := range map[string]int{
		write("whole.json", "\ufeff[1,2,3]\r\n"):   3,
		write("line.jsonl", "[1,2,3]\n"):           1,
		write("batch.json", "["+ce+",\n"+ce+"]\n"): 2,
	} {
		var tried struct{ Events []trialJSON }
		code, out, errs := cli(t, nil, "", "channel", "test", "-f", specFile, "--events", file, "-o", "json")
		require.Zero(t, code, errs)
		require.NoError(t, json.Unmarshal([]byte(out), &tried))
		require.Len(t, tried.Events, want, file)
		require.Equal(t, want == 1, strings.Contains(errs, "one JSON array"))

		_, out, errs = cli(t, f, "", "send", "c", file, "--dry-run", "-o", "json")
		require.Contains(t, out, fmt.Sprintf(`"would_send": %d`, want), file)
		require.Equal(t, want == 1, strings.Contains(errs, "one JSON array"))
	}
}

func TestSamplesAreDecodedUnlessTheyAreBinary(t *testing.T) {
	const utf16 = "\xff\xfe{\x00}\x00"

	sample, err := (&app{stdin: strings.NewReader(utf16)}).readSample("-", "")
	require.NoError(t, err)
	require.Equal(t, "{}", string(sample.Data))

	binary := []string{"ce-specversion: 1.0", "ce-id: a", "ce-source: /s", "ce-type: t"}
	for contentType, want := range map[string]string{"application/json": "{}", "application/octet-stream": utf16} {
		all, err := requestSamples(&spec.Channel{}, append(binary, "Content-Type: "+contentType), strings.NewReader(utf16))
		require.NoError(t, err)
		require.Equal(t, want, string(all[0].event.Data))
	}
}
