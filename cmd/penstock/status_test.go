package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const (
	healthyStatus = `{"cluster":"prod","node_id":"a","at":"2025-01-02T03:04:05Z","headline":"All is well","summary":"a is the only node.","findings":[],
		"nodes":[{"id":"a","voter":true,"leader":true,"state":"ready","owns":1}],"totals":{"channels":1,"emitters":1},
		"emitters":[{"channel":"orders","name":"crm","kind":"webhook","state":"ok","ledger":{"owner":"a"},"recent":{"delivered":20}}]}`
	downFinding = `{"kind":"destination-down","severity":"critical","title":"orders/crm has been down for 2 minutes",
		"cause":"The last attempt failed: connection refused.","consequence":"2,400 events wait.","remedy":"Fix the destination.",
		"command":"penstock emitter retry orders/crm"}`
	downEmitter = `"channel":"orders","name":"crm","kind":"webhook","state":"down","detail":"connection refused","oldest_pending":"2025-01-02T03:02:00Z",
		"ledger":{"owner":"n2","pending":2400},"last_failure":{"at":"2025-01-02T03:04:00Z","class":"transient","error":"connection refused"}`
	troubledStatus = `{"node_id":"n1","at":"2025-01-02T03:04:05Z","headline":"1 emitter needs attention","summary":"All 2 nodes are ready.",
		"findings":[` + downFinding + `],"totals":{"channels":1,"emitters":12,"pending":2400},"emitters":[{` + downEmitter + `}],
		"nodes":[{"id":"n1","voter":true,"state":"ready","owns":6,"lag_seconds":2.5,"resources":{"fsync_seconds":0.301}},{"id":"n2","voter":true,"leader":true,"state":"ready","owns":6}]}`
)

func statusOf(t *testing.T, status string) *fake {
	return newFake(t, map[string]string{"GET /v1/status": status, "GET /v1/cluster": cluster})
}

// serving is a fake with a handler of its own.
func serving(t *testing.T, h http.HandlerFunc) *fake {
	f := newFake(t, nil)
	f.Config.Handler = h
	return f
}

func standbyNamed(t *testing.T, name string) *fake {
	return serving(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/problem+json")
		w.WriteHeader(http.StatusServiceUnavailable)
		fmt.Fprintf(w, `{"type":"urn:penstock:problem:no-leader","detail":"any words","standby":%q}`, name)
	})
}

// shorten changes a wait for one test.
func shorten(t *testing.T, wait *time.Duration, to time.Duration) {
	was := *wait
	*wait = to
	t.Cleanup(func() { *wait = was })
}

// onScreen runs a command with all three streams on a terminal.
func onScreen(ctx context.Context, f *fake, typed string, environ []string, args ...string) (code int, stdout, stderr string) {
	var in, out, errs screen
	in.WriteString(typed)
	a := &app{stdin: &in, stdout: &out, stderr: &errs, environ: append(environ, "PENSTOCK_ADDR="+f.URL)}
	return a.run(ctx, args), out.String(), errs.String()
}

func TestStatusLeadsWithTheFindings(t *testing.T) {
	for name, status := range map[string]string{"status-healthy": healthyStatus, "status-troubled": troubledStatus} {
		code, out, errs := cli(t, statusOf(t, status), "", "status")
		require.Zero(t, code, errs)
		golden(t, name+".table", out)
	}
}

func TestStatusCheckTellsWarningCriticalAndNoResponseApart(t *testing.T) {
	// codes returns the exit codes without a check, with the default check, and with a check for critical findings only.
	codes := func(f *fake) (all []int) {
		for _, check := range []string{"--check=", "--check", "--check=critical"} {
			code, _, _ := cli(t, f, "", "status", check)
			all = append(all, code)
		}
		return all
	}

	require.Equal(t, []int{0, 0, 0}, codes(statusOf(t, healthyStatus)))
	require.Equal(t, []int{0, 1, 0}, codes(statusOf(t, strings.Replace(troubledStatus, "critical", "warning", 1))))
	require.Equal(t, []int{0, 1, 1}, codes(statusOf(t, troubledStatus)))

	// None of these nodes gives a status.
	require.Equal(t, []int{1, 4, 4}, codes(&fake{Server: unreachable}))
	require.Equal(t, []int{1, 4, 4}, codes(standbyNamed(t, "b")))
	require.Equal(t, []int{1, 4, 4}, codes(newFake(t, map[string]string{"GET /v1/status": "401 unauthorized", "GET /v1/cluster": "401 unauthorized"})))
}

func TestStatusJSONKeepsEveryFieldOfClusterStatus(t *testing.T) {
	f := statusOf(t, troubledStatus)
	var old, now map[string]any
	_, out, _ := cli(t, f, "", "cluster", "status", "-o", "json")
	require.NoError(t, json.Unmarshal([]byte(out), &old))
	_, out, _ = cli(t, f, "", "status", "-o", "json")
	require.NoError(t, json.Unmarshal([]byte(out), &now))
	for name, value := range old {
		require.Contains(t, now, name)
		require.Equal(t, value, now[name], name)
	}
	require.Equal(t, "critical", now["severity"])
	require.Len(t, now["findings"], 1)
}

func TestStatusOfANodeWithoutADiagnosisSaysWhatItCannotKnow(t *testing.T) {
	limited := newFake(t, map[string]string{"GET /v1/cluster": `{"node_id":"n1","members":[{"id":"n1","reachable":true},{"id":"n2"}]}`})
	code, out, errs := cli(t, limited, "", "status")
	require.Zero(t, code, errs)
	require.Regexp(t, `(?s)^n1 knows no leader\n.*n2 does not respond.*did not report the delivery status\n  It responded: `, out)

	_, out, _ = cli(t, nil, "", "status", "--addr", limited.URL+","+statusOf(t, healthyStatus).URL)
	require.Contains(t, out, "All is well", "a node that can say more is preferred")
}

func TestAnActiveNodeWithItsStandbyIsHealthy(t *testing.T) {
	subject, standby := statusOf(t, healthyStatus), standbyNamed(t, "b")
	code, out, errs := cli(t, nil, "", "status", "--check", "--addr", standby.URL+","+subject.URL)
	require.Zero(t, code, errs)
	require.Regexp(t, `(?s)^All is well\n.*\na +active +ready.*\nb +standby +ready`, out)

	code, out, _ = cli(t, nil, "", "status", "--check", "--addr", subject.URL+","+unreachable.URL)
	require.Equal(t, exitFailed, code, "only --addr knows of a standby that is down")
	require.Contains(t, out, unreachable.URL+" gives no status")

	code, out, _ = cli(t, standby, "", "health", "--ready")
	require.Equal(t, exitFailed, code)
	require.Contains(t, out, "  standby  ")
}

func TestAFrozenNodeDoesNotHoldUpTheStatus(t *testing.T) {
	shorten(t, &slowNodeTimeout, time.Millisecond)
	frozen := serving(t, func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	code, out, errs := cli(t, nil, "", "status", "--timeout", "1h", "--addr", frozen.URL+","+statusOf(t, healthyStatus).URL)
	require.Zero(t, code, errs)
	require.Contains(t, out, "no response within")
	require.Contains(t, out, "orders/crm")
}

func TestOnlyATerminalGetsColourAndHostileTextGetsNone(t *testing.T) {
	f := statusOf(t, strings.ReplaceAll(troubledStatus, "orders", `\u001b[35m\u009b\u202e\r\n`))
	_, coloured, _ := onScreen(t.Context(), f, "", []string{"TERM=xterm"}, "status")
	require.Contains(t, coloured, "\033[31mdown\033[0m")
	require.NotContains(t, coloured, "\033[35m")
	require.False(t, strings.ContainsAny(coloured, "\u009b\u202e\r"))
	for _, environ := range [][]string{{"TERM=xterm", "NO_COLOR=1"}, {"TERM=dumb"}} {
		_, out, _ := onScreen(t.Context(), f, "", environ, "status")
		require.NotContains(t, out, "\033", environ)
	}
	var piped strings.Builder
	require.Zero(t, (&app{stdout: &piped, stderr: io.Discard, environ: []string{"TERM=xterm"}}).run(t.Context(), []string{"status", "--addr", f.URL}))
	require.NotContains(t, piped.String(), "\033")
}

func TestTopKeepsTheLastResponseAndRestoresTheScreen(t *testing.T) {
	f := statusOf(t, troubledStatus)
	var out screen
	a := &app{stdout: escaper{&out}, addr: f.URL}
	s, err := a.newSurvey()
	require.NoError(t, err)
	defer s.close()
	live := &top{app: a, survey: s, live: true}
	require.NoError(t, live.refresh(t.Context()))
	require.Regexp(t, `(?s)^\x1b\[\?1049h.*2,400 pending.*critical: orders/crm has been down`, out.String())

	out.Reset()
	f.Close()
	require.NoError(t, live.refresh(t.Context()))
	live.leave()
	require.Regexp(t, `(?s)No node is responding, so this is .* old.*orders/crm has been down.*\x1b\[\?1049l$`, out.String())
}

func TestTopInAPipePrintsPlainOverviews(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var out strings.Builder
	f := statusOf(t, strings.Replace(healthyStatus, "All is well", "CHANNEL", 1))
	a := &app{stdout: io.MultiWriter(&out, cancelOnWrite(cancel)), stderr: io.Discard}
	require.Zero(t, a.run(ctx, []string{"top", "--addr", f.URL}))
	require.Contains(t, out.String(), "orders/crm")
	require.NotContains(t, out.String(), "\033")
}

func TestStatusPrintsRecentRejectionsWithoutAFinding(t *testing.T) {
	var o overview
	require.NoError(t, json.Unmarshal([]byte(`{"rejections":[{"channel":"orders","reason":"too-large","requests":5,"seconds":180}]}`), &o.Status))

	var p page
	o.describe(&p)
	require.Contains(t, p.text.String(), "Rejected 5 requests to orders in the last 3 minutes (too-large).")
}
