package e2e

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	cloudevents "github.com/cloudevents/sdk-go/v2"
	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/event"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testcluster"
	"penstock/internal/testkit/wait"
)

// The tests in this file take their settings from docs/guides/tools.md.

// printed returns the page's block of code that contains mark. replace holds pairs of old and new texts.
func printed(t *testing.T, mark string, replace ...string) string {
	return printedIn(t, "tools.md", mark, replace...)
}

// printedIn is printed for another guide.
func printedIn(t *testing.T, guide, mark string, replace ...string) string {
	page, err := os.ReadFile("../../docs/guides/" + guide)
	require.NoError(t, err)
	blocks := regexp.MustCompile("(?ms)^ *```[a-z]+\n(.*?)^ *```$").FindAllStringSubmatch(string(page), -1)
	i := slices.IndexFunc(blocks, func(m []string) bool { return strings.Contains(m[1], mark) })
	require.GreaterOrEqual(t, i, 0, "the page has no block with %q", mark)
	return strings.NewReplacer(replace...).Replace(blocks[i][1])
}

// toolPath returns a path within a package that tools/servers/install.sh has unpacked. It may have wildcards.
func toolPath(t *testing.T, name, path string) string {
	found, _ := filepath.Glob(filepath.Join("../../bin/servers", name, path))
	require.NotEmpty(t, found, "%s of %s is missing: run make all-deps", path, name)
	absolute, err := filepath.Abs(found[0])
	require.NoError(t, err)
	return absolute
}

// startTool writes config to the file "config" of a new directory, and runs a program there. It returns the log's path.
func startTool(t *testing.T, name, program, config string, args ...string) (log string) {
	cmd := exec.Command(toolPath(t, name, program), args...)
	cmd.Dir = t.TempDir()
	require.NoError(t, os.Symlink(toolPath(t, name, "usr"), filepath.Join(cmd.Dir, "usr"))) // for Alertmanager's templates
	var libraries []string
	for _, pattern := range []string{"/lib/*", "/usr/lib/*"} { // unpacked libraries
		found, _ := filepath.Glob(toolPath(t, name, ".") + pattern)
		libraries = append(libraries, found...)
	}
	cmd.Env = []string{"LD_LIBRARY_PATH=" + strings.Join(libraries, ":")}
	require.NoError(t, os.WriteFile(filepath.Join(cmd.Dir, "config"), []byte(config), 0o600))
	log = filepath.Join(cmd.Dir, "log")
	p, err := launch.Start(cmd, log)
	require.NoError(t, err)
	t.Cleanup(func() {
		if p.Kill(); t.Failed() {
			t.Logf("--- log of %s\n%s", name, testcluster.Tail(log, 4000))
		}
	})
	return log
}

func waitListening(t *testing.T, address string) {
	wait.For(t, address+" listens", func() error {
		c, err := net.Dial("tcp", address)
		if err == nil {
			err = c.Close()
		}
		return err
	})
}

// toolTarget is one node with tokens, and a channel of the page.
type toolTarget struct {
	*process
	channel string
	token   string // of a producer
}

func startToolTarget(t *testing.T, channel string, opts options, replace ...string) toolTarget {
	opts.Size, opts.Single = 1, true
	g, k := startGuarded(t, opts, map[string][]string{"root": oneOfEach["root"], "tool": {"producer:" + channel}})
	file := filepath.Join(t.TempDir(), "token")
	require.NoError(t, os.WriteFile(file, []byte(k.tokens["root"]), 0o600))
	g.run(0, printed(t, "name: "+channel, replace...), "--token-file", file, "channel", "apply", "-f", "-")
	return toolTarget{g.nodes[0], channel, k.tokens["tool"]}
}

func (n toolTarget) settings(mark string) string {
	return printed(n.g.t, mark, "penstock.example:7070", n.HTTP, "TOKEN", n.token)
}

// events waits until the channel has at least that many events, and returns all.
func (n toolTarget) events(least uint64) (all []event.Event) {
	t := n.g.t
	wait.For(t, "the events arrive", func() error { return atLeastAccepted(n.Client(), n.channel, least) })
	for _, s := range tailAll(t, n.process, n.channel) {
		e, err := event.ParseStructured([]byte(s.raw))
		require.NoError(t, err)
		all = append(all, e)
	}
	return all
}

func TestAlertmanagerSendsEveryChangeOfAnAlertAsAnEvent(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	n, address := startToolTarget(t, "alerts", options{}), launch.FreeAddr(t)
	startTool(t, "alertmanager", "usr/bin/prometheus-alertmanager", n.settings("# alertmanager.yml"),
		"--config.file=config", "--storage.path=data", "--web.listen-address="+address, "--cluster.listen-address=")
	waitListening(t, address)
	fire := func(alerts string) {
		req, err := http.NewRequest(http.MethodPost, "http://"+address+"/api/v2/alerts", strings.NewReader(alerts))
		require.NoError(t, err)
		req.Header.Set("Content-Type", "application/json")
		status, response := roundTrip(t, req)
		require.Equal(t, 200, status, response)
	}

	// The alert keeps its start when it fires again, as it does after Alertmanager has let it time out.
	diskFull := fmt.Sprintf(`"labels":{"alertname":"DiskFull"},"startsAt":%q`, time.Now().Add(-time.Hour).Format(time.RFC3339))
	fire(`[{` + diskFull + `},{"labels":{"alertname":"NodeDown"}}]`)
	require.Len(t, n.events(2), 2, "each alert of a group is an event")

	want := []string{"firing"}
	for _, state := range []string{"resolved", "firing", "resolved"} {
		endsAt := time.Now()
		if state == "firing" {
			endsAt = endsAt.Add(time.Hour)
		}
		fire(fmt.Sprintf(`[{%s,"endsAt":%q}]`, diskFull, endsAt.Format(time.RFC3339Nano)))
		want = append(want, state)

		wait.For(t, "the new state arrives", func() error {
			var got []string
			for _, e := range n.events(2) {
				if strings.Contains(string(e.Data), "DiskFull") {
					got = append(got, e.Type)
				}
			}
			if !slices.Equal(slices.Compact(got), want) {
				return fmt.Errorf("got %q, want %q", got, want)
			}
			return nil
		})
	}
}

// startSyslogNG returns a connection to syslog-ng. driver is the kind of its source: network or syslog.
func startSyslogNG(t *testing.T, driver string) (toolTarget, net.Conn) {
	n, port := startToolTarget(t, "logs", options{}), launch.Ports(t, 1)
	config := "@version: current\n" + n.settings("# syslog-ng.conf") +
		fmt.Sprintf(`log { source { %s(ip("127.0.0.1") port(%d)); }; destination(d_penstock); };`, driver, port)
	startTool(t, "syslog-ng", "usr/sbin/syslog-ng", config, "--foreground", "--stderr", "--no-caps", "--cfgfile=./config",
		"--persist-file=./persist", "--pidfile=./pid", "--control=./control", "--module-path="+toolPath(t, "syslog-ng", "usr/lib/syslog-ng/[0-9]*"))
	waitListening(t, launch.Addr(port))
	c, err := net.Dial("tcp", launch.Addr(port))
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return n, c
}

func TestSyslogNGSurvivesABurstOfStackTraces(t *testing.T) {
	systems.Only(t)
	systems.OnlyInAll(t)
	t.Parallel()
	n, c := startSyslogNG(t, "syslog")

	log := func(text string) {
		message := "<13>1 2026-01-02T03:04:05Z host app - - - " + text
		_, err := fmt.Fprintf(c, "%d %s", len(message), message)
		require.NoError(t, err)
	}

	for range 300 {
		log(strings.Repeat("\tat com.example.Shop.pay(Shop.java:17)\n", 120))
	}
	for range 200 { // a hundred of these are larger than a body may be
		log(strings.Repeat("x", 60_000))
	}
	log("the end")

	all := n.events(300*120 + 200 + 1)
	require.Equal(t, "the end", string(all[len(all)-1].Data))
}

func TestSyslogNGSendsEachMessageAsOneEvent(t *testing.T) {
	systems.Only(t)
	systems.OnlyInAll(t)
	t.Parallel()
	n, c := startSyslogNG(t, "network")

	want := []string{"Zürich 100% a b", `{"looks":"like JSON"}`, "gr\xfc\xdfe"}
	for _, text := range want {
		fmt.Fprintf(c, "<13>Jan  2 03:04:05 host app: %s\n", text)
	}

	var got []string
	for _, e := range n.events(3) {
		require.Equal(t, "log.line", e.Type)
		got = append(got, string(e.Data))
	}
	require.Equal(t, want, got)
}

func TestCollectdSendsEachValueAsOneEventAfterAChallenge(t *testing.T) {
	systems.Only(t)
	systems.OnlyInAll(t)
	t.Parallel()
	n := startToolTarget(t, "metrics", options{})

	config := fmt.Sprintf("Hostname \"web1\"\nBaseDir \".\"\nPluginDir %q\nTypesDB %q\nInterval 0.1\nLoadPlugin memory\n",
		toolPath(t, "collectd", "usr/lib/collectd"), toolPath(t, "collectd", "usr/share/collectd/types.db"))
	startTool(t, "collectd", "usr/sbin/collectd", config+n.settings("# collectd.conf"), "-f", "-C", "config")

	for _, e := range n.events(20) {
		require.Equal(t, "memory", e.Type)
		require.Regexp(t, `^\{"values":\[[^{]*"host":"web1"[^{]*\}$`, string(e.Data))
	}

	_, metrics := n.do("GET", "/metrics", "", nil)
	require.Equal(t, []string{`{channel="metrics",reason="challenge"}`},
		regexp.MustCompile(`\{channel="metrics",reason="[^"]*"\}`).FindAllString(metrics, -1))
}

func TestAReceiverOnTheSDKGetsAttributesUnchangedThroughARealProxy(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	const text, password = "Zürich 100% a b", "hunter2"
	arrived := make(chan *cloudevents.Event, 100)
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		e, err := cloudevents.NewEventFromHTTPRequest(r)
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		arrived <- e
	}))
	t.Cleanup(web.Close)
	port := launch.Ports(t, 1)
	log := startTool(t, "tinyproxy", "usr/bin/tinyproxy",
		fmt.Sprintf("Listen 127.0.0.1\nPort %d\nBasicAuth penstock %s\nConnectPort 443\n", port, password), "-d", "-c", "config")
	waitListening(t, launch.Addr(port))
	start := func(password, more string) toolTarget {
		return startToolTarget(t, "trips", options{
			Settings: printed(t, "# penstock.yaml") + more,
			Env:      []string{"EGRESS_PROXY=http://penstock:" + password + "@" + launch.Addr(port)},
		}, "http://receiver.example:8080", web.URL)
	}
	try := func(n toolTarget) string {
		result, err := n.Client().TestEmitter(t.Context(), "trips", "sdk", "")
		require.NoError(t, err)
		require.NotContains(t, fmt.Sprint(result, testcluster.Tail(n.Log, 1<<20)), password)
		return fmt.Sprint(result.OK, " ", result.Detail)
	}

	require.Regexp(t, `^false .*the proxy 127.0.0.1:\d+`, try(start(password+"x", "")))
	require.Regexp(t, `^false .*deny_private`, try(start(password, "  deny_private: true\n")))
	require.Empty(t, arrived)

	n := start(password, "")
	_, err := n.Client().Send(t.Context(), "trips", fmt.Appendf(nil, `[{"specversion":"1.0","id":%q,"source":"/s","type":"t","subject":%[1]q,"data":1}]`, text),
		batchType, client.SendOptions{})
	require.NoError(t, err)
	waitDelivered(t, n.Client(), "trips")
	e := <-arrived
	require.Equal(t, text, e.ID())
	require.Equal(t, text, e.Subject())
	require.Equal(t, "1", string(e.Data()))
	require.Regexp(t, "^true", try(n))
	require.Contains(t, testcluster.Tail(log, 1<<20), "POST "+web.URL)
}
