package main

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

var update = flag.Bool("update", false, "rewrite the golden files")

// fake responds like a node, and records the requests.
type fake struct {
	*httptest.Server
	requests  []string
	responses map[string]string // "METHOD /path" to a body; one that starts with a number is a problem of that status
}

// unreachable refuses connections.
var unreachable = &httptest.Server{URL: "http://127.0.0.1:1"}

func newFake(t *testing.T, responses map[string]string) *fake {
	t.Helper()
	f := &fake{responses: responses}
	f.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		f.requests = append(f.requests, strings.TrimSpace(r.Method+" "+r.URL.String()+" "+string(body)))
		response, ok := f.responses[r.Method+" "+r.URL.String()]
		if !ok {
			response, ok = f.responses[r.Method+" "+r.URL.Path]
		}
		if ok && r.URL.Path == "/v1/dlq" && r.URL.Query().Get("state") == "parked" {
			response = `{"dead_letters":[]}`
		}
		if !ok {
			response = "404 not-found nothing here"
		}
		var status int
		var kind string
		if n, _ := fmt.Sscanf(response, "%d %s", &status, &kind); n == 2 {
			w.Header().Set("Content-Type", "application/problem+json")
			w.WriteHeader(status)
			fmt.Fprintf(w, `{"type":"urn:penstock:problem:%s","status":%d,"detail":"told so"}`, kind, status)
			return
		}
		_, _ = io.WriteString(w, response)
	}))
	t.Cleanup(f.Close)
	return f
}

// changes returns the requests that are neither reads nor dry runs.
func (f *fake) changes() (all []string) {
	for _, r := range f.requests {
		isDryRun := strings.Contains(r, "dry_run=1") || strings.Contains(r, `"dry_run":true`)
		isRead := strings.HasPrefix(r, "GET ") || strings.HasPrefix(r, "POST /v1/channels/compare") || strings.HasPrefix(r, "POST /v1/lookup")
		if !isDryRun && !isRead {
			all = append(all, r)
		}
	}
	return all
}

// cli runs one command line against f. With nil, no node responds.
func cli(t *testing.T, f *fake, stdin string, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	var out, errs bytes.Buffer
	a := &app{stdin: strings.NewReader(stdin), stdout: &out, stderr: &errs}
	if f != nil {
		a.environ = []string{"PENSTOCK_ADDR=" + f.URL}
	}
	code = a.run(context.Background(), args)
	return code, out.String(), errs.String()
}

func golden(t *testing.T, name, got string) {
	t.Helper()
	path := filepath.Join("testdata", name+".golden")
	if *update {
		require.NoError(t, os.WriteFile(path, []byte(got), 0o644))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, string(want), got)
}

const (
	ledgerOK = `{"channel":"orders","applied_index":90,"accepted":5,"duplicates":1,"balanced":true,"emitters":[
		{"emitter":"billing","owner":"n2","epoch":3,"accepted":5,"delivered":2,"dead":1,"poison":0,"discarded":0,"lost":0,"pending":2,"balanced":true}]}`
	ledgerBad = `{"channel":"orders","accepted":5,"balanced":true,"emitters":[
		{"emitter":"billing","owner":"n2","accepted":5,"delivered":2,"balanced":true}]}`
	explained = `{"events":[{"id":"e1","source":"/s","channel":"orders","position":"7.2","accepted_at":"2025-01-02T03:04:05Z","deliveries":[
		{"emitter":"billing","state":"pending","compaction_id":"ab12","attempts":3,
		 "recent_attempts":[{"at":"2025-01-02T03:05:00Z","result":"transient","status":503,"error":"busy"}],
		 "next":"n2 tries again","next_attempt":"2025-01-02T03:06:00Z","owner":"n2","epoch":3},
		{"emitter":"files","state":"delivered","compaction_id":"cd34","attempts":1,"next":"nothing: it is delivered","owner":"n1","epoch":1},
		{"emitter":"old","state":"dead","attempts":9,"reason":"404 no such page","next":"kept","owner":"n1","epoch":1,"dead_letter_id":"dl-1"}]}]}`
	cluster = `{"cluster_id":"00ff","cluster":"prod","node_id":"n1","state":"follower","leader":"n2","term":4,"commit_index":90,"applied_index":90,
		"first_index":2,"last_index":91,"floor":80,"in_doubt":true,"damaged_entries":3,"feature_level":1,"dedup":{"bound_bytes":1073741824},"state_hash":{"index":90,"hash":"beef"},"members":[
		{"id":"n1","suffrage":"voter","http":"127.0.0.1:7070","raft":"127.0.0.1:7071","reachable":true,"last_index":91,"applied_index":90,"incarnation":2,"health":"dead","version":"v1"},
		{"id":"n2","suffrage":"voter","http":"127.0.0.1:7080","raft":"127.0.0.1:7081","leader":true,"reachable":true,"last_index":91,"applied_index":91,"incarnation":5,"health":"alive","version":"v1"}],
		"known":[{"id":"n9","health":"alive","http":"127.0.0.1:7090","raft":"127.0.0.1:7091","version":"v1"}]}`
	letters  = `{"dead_letters":[{"id":"dl-1","channel":"orders","emitter":"old","position":"7.2","state":"dead","class":"permanent","status":404,"attempts":9,"reason":"no such page","dead_lettered_at":"2025-01-02T03:04:05Z","owner":"n1","event_id":"order-7","event_source":"/shop"}]}`
	channels = `{"channels":[{"name":"orders","index":3,"version":9,"accepted":5,"spec":{"name":"orders","semantics":"at-least-once","order":"key","emitters":[{"name":"o","kind":"stdout"}]}}]}`
)

func TestTablesAndJSON(t *testing.T) {
	f := newFake(t, map[string]string{
		"GET /v1/channels": channels, "GET /v1/channels/orders/ledger": ledgerOK, "GET /v1/ledgers": `{"ledgers":[` + ledgerOK + `]}`,
		"GET /v1/events/e1": explained,
		"GET /v1/cluster":   cluster, "GET /v1/dlq": letters,
	})

	for name, args := range map[string][]string{
		"channel-list": {"channel", "list"}, "ledger": {"ledger"}, "explain": {"explain", "e1"}, "cluster-status": {"cluster", "status"},
		"dlq-list": {"dlq", "list"},
	} {
		for _, output := range []string{"table", "json"} {
			t.Run(name+"."+output, func(t *testing.T) {
				code, out, errs := cli(t, f, "", append(args, "--output", output)...)
				require.Zero(t, code, errs)
				require.Empty(t, errs, "data goes to standard output only")
				golden(t, name+"."+output, out)
			})
		}
	}
}

func TestLedgerThatDoesNotBalanceFails(t *testing.T) {
	f := newFake(t, map[string]string{"GET /v1/channels/orders/ledger": ledgerBad})
	code, out, errs := cli(t, f, "", "ledger", "orders")
	require.Equal(t, exitFailed, code, "the command verifies the sum itself")
	require.Contains(t, out, "no")
	require.Contains(t, errs, "does not balance")
}

func TestExitCodes(t *testing.T) {
	f := newFake(t, map[string]string{
		"PUT /v1/channels/c": "504 unknown-outcome", "POST /v1/jobs/u/cancel": "504 unknown-outcome", "POST /v1/jobs/c/cancel": "409 conflict",
	})

	for _, c := range []struct {
		want int
		args string
		says string
	}{
		{exitUsage, "nonsense", `unknown command "nonsense"`},
		{exitUsage, "channel nonsense", `unknown command "nonsense" for "penstock channel"`},
		{exitUsage, "completion foo", `unknown command "foo" for "penstock completion"`},
		{exitUsage, "completion bash x", "got 1 argument;"},
		{exitUsage, "dlq list --state foo", "want dead, poison, parked or retrying"},
		{exitUsage, "tail c -n -1", "0 means no limit"},
		{exitUsage, "ledger a b", "usage: penstock ledger [CHANNEL[/EMITTER]]"},
		{exitUsage, "ledger --nonsense", "unknown flag"},
		{exitUsage, "ledger --output xml", "want table, wide or json"},
		{exitUsage, "tail", "penstock: got 0 arguments; usage: penstock tail CHANNEL"},
		{exitUsage, "tail --channel c", "first argument: penstock tail CHANNEL"},
		{exitUsage, "status --check=fatal", "want warning or critical"},
		{exitUsage, "emitter show orders", "want CHANNEL/EMITTER"},
		{exitUsage, "dlq discard --reason r", "got 0 arguments"},
		{exitUsage, "dlq discard c id --type t --reason r", "cannot be combined"},
		{exitUsage, "dlq replay c --to e", "--to needs"},
		{exitUsage, "token revoke shop", "--file is required"},
		{exitUsage, "channel apply", "-f FILE"},
		{exitUsage, "dlq replay 1-2-3-0 --close", "--close"},
		{exitUsage, "send c --close", "--source"},
		{exitUsage, "send c --batch-bytes 7", "with a unit"},
		{exitUsage, "send c a b --source s", "one input"},
		{exitUsage, "server --set nonsense", "KEY=VALUE"},
		{exitUsage, "dev --nodes 0", "1 to 9"},
		{exitUsage, "ledger --addr nohost", "host:port"},
		{exitFailed, "job cancel c --reason r", "409 conflict: told so"},
		{exitFailed, "channel show c", "404 not-found"},
		{exitFailed, "server", "node.id"},
		{exitFailed, "config check /nowhere", "no such file"},
		{exitUnknown, "job cancel u --reason r", "504 unknown-outcome"},
	} {
		code, out, errs := cli(t, f, "", strings.Fields(c.args)...)
		require.Equal(t, c.want, code, "%s: %s", c.args, errs)
		require.Contains(t, errs, c.says, c.args)
		require.Equal(t, 1, strings.Count(errs, "penstock: "), errs)
		if c.args != "server" { // which names all that is missing, one line each
			require.Equal(t, 1, strings.Count(errs, "\n"), "one line: %s", errs)
		}
		require.Empty(t, out)
	}

	code, out, _ := cli(t, nil, "", "channel")
	require.Zero(t, code)
	require.Contains(t, out, "apply")
}

// The errors for a new user's first mistakes name the remedy.
func TestErrorsNameTheRemedy(t *testing.T) {
	f := newFake(t, map[string]string{"GET /v1/channels/c/ledger": "404 no-such-channel", "GET /v1/cluster": "404 not-found"})
	for _, c := range []struct{ args, says string }{
		{"ledger c", "(see `penstock channel list`)\n"},
		{"cluster status", "404 not-found: told so\n"},
		{"ledger c --addr 127.0.0.1:1", "connection refused (is the node running? set its address with --addr or $PENSTOCK_ADDR)\n"},
		{"chanel list", `unknown command "chanel" for "penstock"; did you mean channel?`},
		{"job lst", `unknown command "lst" for "penstock job"; did you mean list?`},
		{"nonsense", "unknown command \"nonsense\" for \"penstock\"\n"},
	} {
		_, _, errs := cli(t, f, "", strings.Fields(c.args)...)
		require.Contains(t, errs, c.says, c.args)
	}
}

func TestChannelApplyPrintsTheSemantics(t *testing.T) {
	f := newFake(t, map[string]string{"PUT /v1/channels/orders": `{"name":"orders","index":4,"version":4,"changed":true,"semantics":"at-least-once"}`})
	const text = "channels:\n  - name: orders\n    semantics: at-least-once\n    order: none\n    emitters:\n      - {name: o, kind: stdout}\n"
	code, out, errs := cli(t, f, text, "channel", "apply", "-f", "-", "--discard")
	require.Zero(t, code, errs)
	require.Contains(t, out, "at-least-once")
	require.Len(t, f.changes(), 1)
	require.Contains(t, f.changes()[0], `PUT /v1/channels/orders?discard=1 {`)

	f.requests = nil
	code, _, errs = cli(t, f, strings.Replace(text, "semantics: at-least-once", "semantic: x", 1), "channel", "apply", "-f", "-")
	require.Equal(t, exitFailed, code)
	require.Contains(t, errs, "3:", "the line is named")
	require.Empty(t, f.requests, "nothing of a bad file is applied")
}

func TestApplyPutsOnlyTheChannelsThatChange(t *testing.T) {
	const text = "channels:\n- {name: a, semantics: at-least-once, order: none}\n- {name: b, semantics: at-least-once, order: none}\n"
	const a, b = `{"name":"a","version":2,"warnings":["mind this"]}`, `{"name":"b","version":1}`

	for _, c := range []struct {
		compared string
		puts     int
	}{
		{`{"unchanged":[` + a + `,` + b + `]}`, 0},
		{`{"unchanged":[` + a + `]}`, 1},
		{"400 bad-request", 2},
	} {
		for command, passes := range map[string]int{"channel apply -f -": 2, "channel apply -f - --dry-run": 1} {
			f := newFake(t, map[string]string{"POST /v1/channels/compare": c.compared, "PUT /v1/channels/a": a, "PUT /v1/channels/b": b})
			code, out, errs := cli(t, f, text, strings.Fields(command)...)
			require.Zero(t, code, errs)
			require.Equal(t, passes*c.puts, strings.Count(fmt.Sprint(f.requests), "PUT "))
			require.Equal(t, passes*2, strings.Count(out, "unchanged"), out)
			require.Contains(t, errs, "mind this")
		}
	}
}

func TestSendReportsItsOutcome(t *testing.T) {
	f := newFake(t, map[string]string{"POST /v1/channels/c/events": `{"index":7,"accepted":2,"duplicates":0,"poisoned":0}`})
	code, out, errs := cli(t, f, "1\n2\n", "send", "c", "-o", "json")
	require.Zero(t, code, errs)
	require.JSONEq(t, `{"sent":2,"accepted":2,"duplicates":0,"poisoned":0,"retries":0,"unknown":0,"bytes":2,"last_index":7}`, out)
	require.Empty(t, errs, "no progress where there is no terminal")

	f.responses["POST /v1/channels/c/events"] = "504 unknown-outcome"
	code, out, errs = cli(t, f, "1\n2\n", "send", "c", "--retry-for", "10ms", "-o", "json")
	require.Equal(t, exitUnknown, code)
	require.Contains(t, errs, "unknown")
	require.Contains(t, out, `"unknown": 2`)
}

// An empty table or a row of zeros would look like a result.
func TestFullyRejectedCommandPrintsOnlyTheError(t *testing.T) {
	f := newFake(t, map[string]string{
		"POST /v1/channels/a/events": "400 bad-event", "PUT /v1/channels/a": "409 conflict",
		"PUT /v1/channels/b": `{"name":"b","index":4,"version":4,"changed":true,"semantics":"at-least-once"}`,
	})
	channel := func(name string) string {
		return "- {name: " + name + ", semantics: at-least-once, order: none, emitters: [{name: o, kind: stdout}]}\n"
	}
	for _, output := range []string{"table", "json"} {
		code, out, errs := cli(t, f, "1\n", "send", "a", "-o", output)
		require.Equal(t, exitFailed, code)
		require.Contains(t, errs, "bad-event")
		require.Empty(t, out)
		code, out, errs = cli(t, f, "channels:\n"+channel("a")+channel("b"), "channel", "apply", "-f", "-", "-o", output)
		require.Equal(t, exitFailed, code)
		require.Contains(t, errs, "conflict")
		require.Empty(t, out)
	}

	f.responses["PUT /v1/channels/a?dry_run=1"] = "{}"
	_, out, _ := cli(t, f, "channels:\n"+channel("b")+channel("a"), "channel", "apply", "-f", "-")
	require.Regexp(t, `\nb .* changed`, out, "the output lists the channels applied before the rejection")
}

func TestTailPrintsEventsInOrder(t *testing.T) {
	const event = `{"specversion":"1.0","id":"e%d","source":"/s","type":"t","datacontenttype":"application/json","data":{"a":  %d},"penstockindex":5,"penstockordinal":%d}` + "\n"
	page := fmt.Sprintf(event, 0, 0, 0) + fmt.Sprintf(event, 1, 1, 1)

	f := newFake(t, nil)
	f.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Penstock-Applied", "9")
		w.Header().Set("Penstock-Next", "10.0")
		if r.URL.Query().Get("from") == "" && r.URL.Query().Has("accepted") {
			_, _ = io.WriteString(w, strings.ReplaceAll(page, `"penstockindex"`, `"penstockaccepted":"2026-01-02T03:04:05.678Z","penstockindex"`))
		} else if r.URL.Query().Get("from") == "" {
			_, _ = io.WriteString(w, page)
		}
	})

	code, out, errs := cli(t, f, "", "tail", "c", "-o", "json")
	require.Zero(t, code, errs)
	require.Equal(t, page, out, "as the node gave it, byte for byte")

	code, out, errs = cli(t, f, "", "tail", "c")
	require.Zero(t, code, errs)
	require.Equal(t, "2026-01-02T03:04:05Z  t  /s  e0  {\"a\": 0}\n2026-01-02T03:04:05Z  t  /s  e1  {\"a\": 1}\n", out)

	code, out, _ = cli(t, f, "", "tail", "c", "-f", "-n", "1")
	require.Zero(t, code)
	require.Equal(t, 1, strings.Count(out, "\n"))
}

func TestTailWarnsOnceForEachOutageWhileItFollows(t *testing.T) {
	const event = `{"specversion":"1.0","id":"e","source":"/s","type":"t","penstockindex":5,"penstockordinal":0}` + "\n"
	var requests atomic.Int32
	f := newFake(t, nil)
	f.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		switch requests.Add(1) {
		case 1, 2, 4:
			w.Header().Set("Content-Type", "application/problem+json")
			w.WriteHeader(http.StatusServiceUnavailable)
			_, _ = io.WriteString(w, `{"type":"urn:penstock:problem:no-leader","status":503,"detail":"this node is cut off"}`)
		case 3:
			// An empty page ends the first outage.
		default:
			_, _ = io.WriteString(w, event)
		}
	})

	code, out, errs := cli(t, f, "", "tail", "c", "-f", "-n", "1", "-o", "json")
	require.Zero(t, code, errs)
	require.Equal(t, event, out)
	require.Equal(t, 2, strings.Count(errs, "this node is cut off"), errs)
}

// Text from other users must not control the reader's terminal.
func TestTablesHoldNoControlCharacters(t *testing.T) {
	const texts = `"id":"e","source":"/s","type":"t"`
	f := newFake(t, map[string]string{"GET /v1/audit": `{"records":[{"seq":1,"reason":"\u001b[2Jgone\r\u009b1A"}]}`})
	code, out, errs := cli(t, f, "", "audit")
	require.Zero(t, code, errs)
	require.Contains(t, out, "\uFFFD[2Jgone\uFFFD\uFFFD1A")

	f.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Penstock-Applied", "9")
		w.Header().Set("Penstock-Next", "10.0")
		if r.URL.Query().Get("from") == "" {
			fmt.Fprintln(w, `{"specversion":"1.0",`+texts+`,"datacontenttype":"text/plain","data":"a\u001b]0;b\u0007","penstockindex":5,"penstockordinal":0}`)
			fmt.Fprintln(w, `{"specversion":"1.0",`+texts+`,"data":"`+"\u009b2J"+`","penstockindex":5,"penstockordinal":1}`)
		}
	})
	code, out, errs = cli(t, f, "", "tail", "c")
	require.Zero(t, code, errs)
	require.Equal(t, "-                     t  /s  e  a\uFFFD]0;b\uFFFD\n-                     t  /s  e  \"\uFFFD2J\"\n", out)
}

func TestExplainReportsAnIncompleteSearch(t *testing.T) {
	f := newFake(t, map[string]string{"GET /v1/events/e1": `{"events":[{"id":"e1","channel":"c","position":"7.2"}],"incomplete":true}`})
	code, out, errs := cli(t, f, "", "explain", "e1")
	require.Zero(t, code, errs)
	require.Contains(t, out, "incomplete:")
	code, out, errs = cli(t, f, "", "explain", "e1", "-o", "json")
	require.Zero(t, code, errs)
	require.Contains(t, out, `"incomplete": true`)
}

// A terminal or an open pipe may stay silent forever. The first signal must still end the command.
func TestSendEndsWhileItWaitsForInput(t *testing.T) {
	stdin, more := io.Pipe()
	defer more.Close()
	f := newFake(t, nil)
	var out, errs bytes.Buffer
	a := &app{stdin: stdin, stdout: &out, stderr: &errs, environ: []string{"PENSTOCK_ADDR=" + f.URL}}

	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan int, 1)
	go func() { ended <- a.run(ctx, []string{"send", "c"}) }()
	_, err := io.WriteString(more, "1\n") // it reads
	require.NoError(t, err)

	cancel()
	select {
	case code := <-ended:
		require.Equal(t, exitFailed, code, "send drops the input that it had read")
	case <-time.After(time.Minute):
		require.Fail(t, "send still waits for input")
	}
}

func TestConfigVerbs(t *testing.T) {
	code, out, _ := cli(t, nil, "", "config", "example")
	require.Zero(t, code)
	path := filepath.Join(t.TempDir(), "n.yaml")
	require.NoError(t, os.WriteFile(path, []byte(out), 0o600))

	code, _, errs := cli(t, nil, "", "config", "check", path)
	require.Equal(t, exitFailed, code)
	require.Contains(t, errs, "/etc/penstock/tls/gossip.key", "the key that it names is not there")

	key := filepath.Join(t.TempDir(), "gossip.key")
	code, _, errs = cli(t, nil, "", "cluster", "keygen", "--write", key)
	require.Zero(t, code, errs)
	require.NoError(t, os.WriteFile(path, []byte(strings.Replace(out, "/etc/penstock/tls/gossip.key", key, 1)), 0o600))
	code, out, errs = cli(t, nil, "", "config", "check", path)
	require.Zero(t, code, errs)
	require.Equal(t, "ok\n", out)

	require.NoError(t, os.WriteFile(path, []byte("node: {id: n1, dir: /x}\n"), 0o600))
	code, _, errs = cli(t, nil, "", "config", "check", path)
	require.Equal(t, exitFailed, code)
	require.Contains(t, errs, path+":1:16: node.dir: \"...\": unknown key")
}

func TestDevClusterIsThreeValidNodesOnTheDocumentedPorts(t *testing.T) {
	o := devOptions{nodes: 3, data: "/d"}
	ports, err := newDevPorts(7070, o.nodes)
	require.NoError(t, err)

	for i := range 3 {
		c := devConfig(o, ports, i)
		require.NoError(t, c.Validate())
		require.Equal(t, fmt.Sprintf("127.0.0.1:%d", 7070+10*i), c.Node.HTTP)
		require.Equal(t, fmt.Sprintf("127.0.0.1:%d", 7072+10*i), c.GossipAdvertise())
		require.Len(t, c.Cluster.Seeds, 3)
		require.Empty(t, c.Warnings())
	}

	one := devConfig(devOptions{nodes: 1, data: "/d"}, ports, 0)
	require.NoError(t, one.Validate())
	require.True(t, one.Single())

	ch, err := demoChannel("/d")
	require.NoError(t, err)
	require.Equal(t, "/d/out", ch.Emitters[0].File.Directory)
}

func TestCompletionCommandExists(t *testing.T) {
	for _, shell := range []string{"bash", "zsh", "fish", "powershell"} {
		code, out, errs := cli(t, nil, "", "completion", shell)
		require.Zero(t, code, errs)
		require.Contains(t, out, "penstock")
	}
	code, out, _ := cli(t, nil, "", "version")
	require.Zero(t, code)
	require.Contains(t, out, "penstock dev (go")
	_, flagged, _ := cli(t, nil, "", "--version")
	require.Equal(t, out, flagged)
}

func TestStatusShowsTheMembersThatAllowAHigherFeatureLevel(t *testing.T) {
	f := newFake(t, map[string]string{
		"GET /v1/cluster": `{"feature_level":2,"members":[{"id":"n1","feature_max":3},{"id":"n2","feature_max":2}]}`,
	})
	_, out, _ := cli(t, f, "", "cluster", "status")
	require.Contains(t, out, "level 2, n1 allows 3\n")
}
