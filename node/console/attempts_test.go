package console

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

func TestACurlCommandPassesHostileDataThroughAShell(t *testing.T) {
	if _, err := exec.LookPath("bash"); err != nil {
		t.Skip("needs bash")
	}

	for fields, body := range map[string]string{
		`"data":{"a":"'; touch hacked; $(touch hacked) \\ !! %s"}`:        `{"a":"'; touch hacked; $(touch hacked) \\ !! %s"}`,
		`"datacontenttype":"text/plain","data":"@/etc/passwd\n\u202e'\n"`: "@/etc/passwd\n\u202e'\n",
		`"datacontenttype":"text/plain","data":"a\u0000b"`:                "a\x00b",
		`"datacontenttype":"application/json","data":"text"`:              `"text"`,
		`"data_base64":"AP8n"`: "\x00\xff'",
		`"subject":"no data"`:  "",
	} {
		var event map[string]json.RawMessage
		require.NoError(t, json.Unmarshal([]byte(`{"id":"$(touch hacked)'\r\nX: é",`+fields+`}`), &event))

		line := curlOf(event, "w1")
		require.Equal(t, line, visible(line), "the page shows the command unchanged")

		shell := exec.Command("bash", "-c", `curl() { printf '%s\n' "$@" >arguments; cat; }; URL=there`+"\n"+line)
		shell.Dir = t.TempDir()
		out, err := shell.Output()
		require.NoError(t, err, line)
		require.Equal(t, body, string(out), line)

		arguments, err := os.ReadFile(filepath.Join(shell.Dir, "arguments"))
		require.NoError(t, err)
		require.Contains(t, string(arguments), "\n-H\nce-id: $(touch%20hacked)'%0D%0AX:%20%C3%A9\n")
		require.NoFileExists(t, filepath.Join(shell.Dir, "hacked"))
	}
}

func TestAnAxisOfTimeHasRoundNumbersOfOneUnit(t *testing.T) {
	for highest, want := range map[float64][]string{
		300: {"0 min", "2 min", "4 min", "6 min"}, 110: {"0 s", "50 s", "100 s", "150 s"}, 0.012: {"0 ms", "5 ms", "10 ms", "15 ms"},
	} {
		step, label := timeAxis(highest)
		require.Equal(t, want, []string{label(0), label(step), label(2 * step), label(3 * step)})
	}
}

func TestAnEmitterWithAFindingIsNotCalledWorking(t *testing.T) {
	e := apitype.EmitterDetail{Emitter: apitype.Emitter{State: apitype.EmitterOK}}
	require.Equal(t, "is working", statePhrase(e))
	e.Findings = []apitype.Finding{{}}
	require.Equal(t, "needs attention", statePhrase(e))
}

func TestClusterWordsSayHowLongCertificatesLastAndWhenTheBackupWas(t *testing.T) {
	now := time.Date(2026, 1, 2, 12, 0, 0, 0, time.UTC)
	v := &visit{Status: apitype.Status{At: now, Backup: apitype.Backup{Newest: now.Add(-3 * time.Hour), Node: "n2"}}}
	in := func(days int) remark {
		return v.certificate(apitype.Certificate{Name: "node", Expires: now.AddDate(0, 0, days)})
	}
	require.Equal(t, remark{"node: 90 days left", ""}, in(90))
	require.Equal(t, remark{"node: 5 days left", "warn"}, in(5))
	require.Equal(t, remark{"node: expired", "dead"}, in(-1))
	require.Equal(t, "The last backup was taken 3 hours ago, at 09:00:00, by n2.", v.lastBackup())
}

func TestAnEmittersBadgeHasTheColourOfItsMostUrgentFinding(t *testing.T) {
	v := &visit{Status: apitype.Status{Findings: []apitype.Finding{
		{Channel: "orders", Emitter: "billing", Severity: apitype.Critical},
		{Channel: "orders", Emitter: "billing", Severity: apitype.Warning},
	}}}
	badgeOf := func(name, state string) badge {
		return v.EmitterBadge(apitype.Emitter{Channel: "orders", Name: name, State: state})
	}

	require.Equal(t, badge{"Behind", "dead"}, badgeOf("billing", apitype.EmitterBehind))
	require.Equal(t, badge{"Critical", "dead"}, badgeOf("billing", apitype.EmitterOK))
	require.Equal(t, badge{"OK", "delivered"}, badgeOf("mail", apitype.EmitterOK))
}

func TestAnEventsRowNamesTheEmitterThatNeedsAttention(t *testing.T) {
	summary := summarize([]apitype.DeliverySummary{
		{Emitter: "mail", State: "delivered"},
		{Emitter: "billing", State: "dead"},
		{Emitter: "search", State: "pending"},
	})
	require.Equal(t, deliverySummary{"dead", "billing", "mail: delivered\nbilling: dead\nsearch: pending"}, summary)
}
