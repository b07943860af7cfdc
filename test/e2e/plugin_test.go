package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

// startWithTestPlugin starts one node that has package testplugin as the plugin "test".
func startWithTestPlugin(t *testing.T) *group {
	self, err := os.Executable()
	require.NoError(t, err)
	return startGroup(t, options{Size: 1, Single: true, Env: []string{"PENSTOCK_PLUGINS_EXECUTABLES=test=" + self, "PENSTOCK_SECRET_P=wrong-horse"}})
}

func pluginChannel(name, semantics, plugin string) string {
	return fmt.Sprintf(`channels:
  - name: %s
    semantics: %s
    order: none
    schemas: {"urn:v1": {type: object}}
    emitters:
      - {name: out, kind: plugin, retry: {backoff: {min: 10ms}}, plugin: {%s}}
`, name, semantics, plugin)
}

func (g *group) applyYAML(want int, yaml string) (stderr string) {
	_, stderr = g.run(want, yaml, "channel", "apply", "-f", "-")
	return stderr
}

func TestAPluginEmitterFromItsCheckToAReplay(t *testing.T) {
	t.Parallel()
	g, journal := startWithTestPlugin(t), filepath.Join(t.TempDir(), "journal")
	p, c := g.nodes[0], g.client()
	for plugin, reason := range map[string]string{
		"name: test": "does not recognise duplicates",
		"name: test, config: {exactness: 3, windowms: 120000}": "for only 2m",
		"name: test, config: {typo: 1}":                        `unknown field "typo"`,
	} {
		require.Contains(t, g.applyYAML(1, pluginChannel("c", "exactly-once", plugin)), reason)
	}
	out, _ := g.run(1, pluginChannel("c", "at-least-once", `name: test, config: {password: "${env:PENSTOCK_SECRET_P}"}`), "connector", "check", "-f", "-")
	require.Contains(t, out, "log in: password ${env:PENSTOCK_SECRET_P} is rejected")
	yaml := pluginChannel("c", "exactly-once", "name: test, config: {exactness: 1, journal: "+journal+"}")
	g.applyYAML(0, yaml)
	g.run(0, "", "connector", "check", "c")

	event := func(id, version, data string) string {
		return fmt.Sprintf(`{"specversion":"1.0","source":"/s","type":"t","id":%q,"dataschema":%q,"data":%s}`, id, version, data)
	}
	status, _ := p.post("/v1/channels/c/events", batchType, []byte("["+event("invalid", "urn:v1", "1")+"]"))
	require.Equal(t, 400, status)
	events := event("early", "urn:v2", "{}")
	for _, id := range strings.Fields("a busy poison rejected b") {
		events += "," + event(id, "urn:v1", "{}")
	}
	sendByID(t, c, "c", []byte("["+events+"]"))
	row := waitDelivered(t, c, "c").Emitters[0]
	require.EqualValues(t, 3, row.Delivered)
	require.EqualValues(t, 1, row.Dead)
	require.EqualValues(t, 2, row.Poison)

	g.applyYAML(0, strings.Replace(yaml, "schemas: {", `schemas: {"urn:v2": {}, `, 1))
	letters, err := c.DeadLetters(t.Context(), client.DeadLetterFilter{})
	require.NoError(t, err)
	for _, l := range letters {
		_, err := c.Replay(t.Context(), apitype.ActionRequest{IDs: []string{l.ID}, Force: true, Reason: "test"})
		require.NoError(t, err)
	}
	text, err := os.ReadFile(journal)
	require.NoError(t, err)
	require.Equal(t, strings.Fields("open prepare:urn:v1 a b busy prepare:urn:v2 early rejected"), strings.Fields(string(text)))

	pid := p.awaitLogLine(`plugin started.*pid\W+(\d+)`)[1]
	p.Kill()
	require.Eventually(t, func() bool {
		_, err := os.Readlink("/proc/" + pid + "/exe")
		return err != nil
	}, 10*time.Second, 10*time.Millisecond, "the plugin must die with its node")
}

func (p *process) awaitLogLine(pattern string) (match []string) {
	require.Eventually(p.g.t, func() bool {
		log, _ := os.ReadFile(p.Log)
		match = regexp.MustCompile(pattern).FindStringSubmatch(string(log))
		return match != nil
	}, time.Minute, 100*time.Millisecond, pattern)
	return match
}

func TestTheExamplePluginsConformAndCopyEachLineOnceThroughKills(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	dir := t.TempDir()
	python, err := filepath.Abs("../../plugin/python/example.py")
	require.NoError(t, err)
	built, err := exec.Command("go", "build", "-o", dir, "penstock/plugin/example").CombinedOutput()
	require.NoError(t, err, "%s", built)
	lines, err := os.Create(dir + "/lines")
	require.NoError(t, err)
	defer lines.Close()
	var want []string
	grow := func() {
		for range 100 {
			want = append(want, fmt.Sprint(len(want)))
			fmt.Fprintln(lines, want[len(want)-1])
		}
	}
	grow()
	fmt.Fprintln(lines, "not JSON")

	g := startGroup(t, options{Env: []string{"PENSTOCK_PLUGINS_EXECUTABLES=go=" + dir + "/example,python=" + python}})
	c, examples := g.client(), map[string]string{"go": dir + "/example", "python": python}
	for name, path := range examples {
		runPenstock(t, 0, "", "connector", "conformance", path, "files", "--source", `{"path":"`+lines.Name()+`"}`, "--sink", `{"path":"`+t.TempDir()+`"}`)
		require.NoError(t, os.Mkdir(dir+"/"+name, 0o700))
		plugin := "name: " + name + ", connector: files, config: {path: " + dir
		g.applyYAML(0, pluginChannel(name, "exactly-once", plugin+"/"+name+"}")+"    sources: [{name: in, plugin: {"+plugin+"/lines}}}]\n")
	}
	for _, p := range g.nodes {
		grow()
		wait.For(t, "the new lines", func() error { return atLeastAccepted(c, "python", uint64(len(want))) })
		p.Kill()
		p.Start()
		p.WaitReady()
	}
	for name := range examples {
		wait.For(t, "all lines", func() error { return atLeastAccepted(c, name, uint64(len(want)+1)) })
		require.EqualValues(t, 1, waitDelivered(t, c, name).Emitters[0].Poison)
		files, _ := filepath.Glob(dir + "/" + name + "/*.data")
		var got []string
		for _, file := range files {
			data, _ := os.ReadFile(file)
			got = append(got, string(data))
		}
		require.ElementsMatch(t, want, got, name)
	}
}

func TestTheExampleSourcesReportAGapUnlessTheirFileOnlyGrows(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	dir := t.TempDir()
	python, err := filepath.Abs("../../plugin/python/example.py")
	require.NoError(t, err)
	built, err := exec.Command("go", "build", "-o", dir, "penstock/plugin/example").CombinedOutput()
	require.NoError(t, err, "%s", built)
	g := startGroup(t, options{Size: 1, Single: true, Env: []string{"PENSTOCK_PLUGINS_EXECUTABLES=go=" + dir + "/example,python=" + python}})
	c := g.client()

	for _, change := range []struct {
		name    string
		lines   string
		rotated bool
	}{
		{name: "emptied"},
		{name: "shorter", lines: "4\n"},
		{name: "longer", lines: "4\n5\n6\n7\n"},
		{name: "rotated", lines: "4\n5\n6\n7\n", rotated: true},
	} {
		for _, language := range []string{"go", "python"} {
			channel := language + "-" + change.name
			path := filepath.Join(dir, channel)
			require.NoError(t, os.WriteFile(path, []byte("1\n2\n3\n"), 0o600))
			g.applyYAML(0, fmt.Sprintf(`channels: [{name: %s, semantics: at-least-once, order: none,
  sources: [{name: in, plugin: {name: %s, connector: files, config: {path: %q}}}]}]`, channel, language, path))
			wait.For(t, channel+" has the first lines", func() error { return atLeastAccepted(c, channel, 3) })

			if change.rotated {
				require.NoError(t, os.Rename(path, path+".1"))
			}
			require.NoError(t, os.WriteFile(path, []byte(change.lines), 0o600))
			wait.For(t, channel+" stops at a gap", func() error {
				sources, err := c.Sources(t.Context(), channel)
				if err == nil && sources[0].GapSince.IsZero() {
					return fmt.Errorf("the source is %+v", sources[0])
				}
				return err
			})

			// The new lines are at the positions of the old ones, but must not be taken for their duplicates.
			lines := change.lines + "8\n"
			require.NoError(t, os.WriteFile(path, []byte(lines), 0o600))
			require.NoError(t, c.SkipGap(t.Context(), channel, "in", "the file was replaced"))
			wait.For(t, channel+" has all new lines", func() error {
				return atLeastAccepted(c, channel, uint64(3+strings.Count(lines, "\n")))
			})
		}
	}
}

// With PENSTOCK_FULL=1 on a quiet machine, the test also judges the latency of ingest.
func TestHostilePluginsHarmOnlyTheirOwnEmitters(t *testing.T) {
	systems.Only(t)
	phase, full := time.Second, os.Getenv("PENSTOCK_FULL") == "1"
	if full {
		phase = 30 * time.Second
	}

	g, sent := startWithTestPlugin(t), 0
	c := g.client()
	g.applyYAML(0, pluginChannel("good", "at-least-once", "name: test"))

	p99 := func() time.Duration {
		var took []time.Duration
		for end := time.Now().Add(phase); time.Now().Before(end); time.Sleep(2 * time.Millisecond) {
			body, began := batch("w", sent, 1), time.Now()
			_, err := c.Send(t.Context(), "good", body, batchType, client.SendOptions{})
			took, sent = append(took, time.Since(began)), sent+1
			require.NoError(t, err)
		}
		slices.Sort(took)
		return took[len(took)*99/100]
	}

	before := p99()

	faults := map[string]string{"no-results": "0 results for 1 events", "flood": "floods its output", "hang": "within its timeout", "leak": "max_memory"}
	for fault := range faults {
		g.applyYAML(0, pluginChannel(fault, "at-least-once", "name: test, timeout: 3s, max_memory: 64MiB, config: {fault: "+fault+"}"))
		sendByID(t, c, fault, batch("w", 0, 1))
	}
	beside := p99()

	for fault, reason := range faults {
		g.nodes[0].awaitLogLine("plugin failed.*" + fault + ".*" + reason)
		g.applyYAML(0, pluginChannel(fault, "at-least-once", "name: test"))
	}
	after := p99()

	for fault := range faults {
		require.EqualValues(t, 1, waitDelivered(t, c, fault).Emitters[0].Delivered, "the fixed plugin gets the event")
	}
	require.EqualValues(t, sent, waitDelivered(t, c, "good").Emitters[0].Delivered)

	t.Logf("ingest p99: %v before, %v beside four hostile plugins, %v after", before, beside, after)
	if full {
		require.Less(t, beside, max(before, after)*5/4+time.Millisecond)
	}
}
