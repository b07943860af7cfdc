package main

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/cluster/gossip"
	"penstock/internal/testkit/launch"
	"penstock/node"
)

// realNode starts a cluster of one in this process. It returns the node for cli, and the address of its SQS port.
func realNode(t *testing.T) (_ *fake, sqsAddr string) {
	ports, err := newDevPorts(launch.Ports(t, devPortStride), 1)
	require.NoError(t, err)
	cfg := devConfig(devOptions{nodes: 1, data: t.TempDir()}, ports, 0)
	cfg.WAL.SegmentBytes = 1 << 20
	ctx, stop := context.WithCancel(context.Background())
	ready, ended := make(chan node.Info, 1), make(chan error, 1)
	go func() {
		ended <- node.Run(ctx, cfg, node.Options{
			Logger:     slog.New(slog.DiscardHandler),
			GossipKeys: [][]byte{gossip.NewKey()},
			Ready:      func(i node.Info) { ready <- i },
		})
		close(ended)
	}()
	t.Cleanup(func() {
		stop()
		<-ended
	})
	select {
	case <-ready:
	case err := <-ended:
		t.Fatalf("the node has not started: %v", err)
	}
	return &fake{Server: &httptest.Server{URL: "http://" + cfg.Node.HTTP}}, cfg.Node.SQS
}

// directoryOf writes files, by their paths. A text that begins with "-> " is the target of a symbolic link.
func directoryOf(t *testing.T, files map[string]string) string {
	dir := t.TempDir()
	for name, text := range files {
		path := filepath.Join(dir, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		if target, isLink := strings.CutPrefix(text, "-> "); isLink {
			require.NoError(t, os.Symlink(target, path))
		} else {
			require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		}
	}
	return dir
}

func fileWith(channel, emitters string) string {
	return fmt.Sprintf("channels: [{name: %s, semantics: at-least-once, order: none, emitters: [%s]}]", channel, emitters)
}

func fileWithQueue(channel, queue string) string {
	return fileWith(channel, "{name: work, kind: queue, queue: {"+queue+"}}")
}

func TestADirectoryIsReadLikeAMountedConfigMap(t *testing.T) {
	dir := directoryOf(t, map[string]string{
		"..2026_01_02/a.yaml": fileWith("a", ""), "..2026_01_02/team/b.yml": fileWith("b", ""), "..2026_01_01/a.yaml": fileWith("old", ""),
		"..data": "-> ..2026_01_02", "a.yaml": "-> ..data/a.yaml", "team": "-> ..data/team",
		"z/deep/c.YAML": fileWith("c", ""), "z/loop": "-> ..", "z/same.yaml": "-> ../a.yaml",
		".github/ci.yaml": "jobs: {}", ".#a.yaml": "-> nowhere", "README.md": "words",
	})

	channels, err := new(app).readChannelFiles([]string{dir})
	require.NoError(t, err)

	var names []string
	for _, c := range channels {
		names = append(names, c.Name)
	}
	require.Equal(t, []string{"a", "b", "c"}, names)
}

func TestABadDirectoryChangesNothingAndIsNoDrift(t *testing.T) {
	good := fileWithQueue("a", "name: q")
	for want, files := range map[string]map[string]string{
		`has no file that ends in \.yaml`:                   {"README.md": "", ".hidden.yaml": good},
		`b.yaml: the channel "a" is also declared .*a.yaml`: {"a.yaml": good, "b.yaml": good},
		`b.yaml: .*the queue "q" is also declared .*a.yaml`: {"a.yaml": good, "b.yaml": fileWithQueue("b", "name: q")},
		`(?s)b.yaml: .*"chanels".*c.yaml: .*no channels`:    {"a.yaml": good, "b.yaml": "chanels: []", "c.yaml": ""},
		`team: no such file`:                                {"a.yaml": good, "team": "-> unmounted"},
	} {
		for _, verb := range []string{"apply --yes --prune --scope=*", "diff"} {
			f := newFake(t, nil)
			code, _, errs := cli(t, f, "", append(strings.Fields("channel "+verb), "-f", directoryOf(t, files))...)
			require.Equal(t, exitFailed, code, errs)
			require.Regexp(t, want, errs)
			require.Empty(t, f.requests)
		}
	}
}

func TestPruneDeletesOnlyTheVersionThatItHasSeen(t *testing.T) {
	f := newFake(t, map[string]string{
		"GET /v1/channels": `{"channels":[{"name":"a","spec":{"name":"a"}},{"name":"b","index":7,"version":2,"spec":{"name":"b"}}]}`,
		"GET /v1/jobs":     "{}", "PUT /v1/channels/a": "{}", "DELETE /v1/channels/b": "{}", "GET /v1/ledgers": "{}",
	})

	// The fake doesn't record headers, so capture the condition of the DELETE here.
	respond, ifMatch := f.Config.Handler, make(chan string, 1)
	f.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodDelete {
			ifMatch <- r.Header.Get("If-Match")
		}
		respond.ServeHTTP(w, r)
	})

	code, _, errs := cli(t, f, fileWith("a", ""), "channel", "apply", "-f", "-", "--prune", "--scope=*", "--yes")
	require.Zero(t, code, errs)
	// The ETag consists of the index and the version that the list showed for b.
	require.Equal(t, `"7-2"`, <-ifMatch)
}

func TestPruneDoesNotBeginAfterARejectedChannel(t *testing.T) {
	f := newFake(t, map[string]string{
		"GET /v1/channels": `{"channels":[{"name":"a","spec":{"name":"a"}},{"name":"b","spec":{"name":"b"}}]}`,
		"GET /v1/jobs":     "{}", "PUT /v1/channels/a": "400 bad-request",
		"GET /v1/ledgers": "{}", "PUT /v1/channels/a?dry_run=1": "{}",
	})
	code, _, _ := cli(t, f, fileWith("a", ""), "channel", "apply", "-f", "-", "--prune", "--scope=*", "--yes")
	require.Equal(t, exitFailed, code)
	require.NotContains(t, fmt.Sprint(f.requests), "DELETE")
}

func TestPruneKeepsWhatAJobOrARedriveStillNeeds(t *testing.T) {
	var channels []string
	responses := map[string]string{"PUT /v1/channels/a": "{}", "GET /v1/ledgers": `{"ledgers":[{"channel":"z-busy","emitters":[{"pending":1}]}]}`}
	for _, c := range [][2]string{
		{"a", ""}, {"busy-dlq", `,"redrive":"busy-dlq2"`}, {"busy-dlq2", ""}, {"done", ""}, {"idle-dlq", ""}, {"moved-to", ""}, {"replayed", ""},
		{"sqs", `,"redrive":"sqs-dlq","sqs":{}`}, {"sqs-dlq", ""}, {"z-busy", `,"redrive":"busy-dlq"`}, {"z-idle", `,"redrive":"idle-dlq"`},
	} {
		channels = append(channels, fmt.Sprintf(`{"name":%q,"spec":{"name":%[1]q,"emitters":[{"name":"e","kind":"queue","queue":{"name":%[1]q%s}}]}}`, c[0], c[1]))
		responses["DELETE /v1/channels/"+c[0]] = "{}"
	}
	responses["GET /v1/channels"] = `{"channels":[` + strings.Join(channels, ",") + `]}`
	responses["DELETE /v1/channels/z-busy"] = "409 conflict"
	responses["DELETE /v1/channels/replayed"] = "409 has-deliveries"
	responses["DELETE /v1/channels/moved-to"] = "409 has-deliveries"
	responses["GET /v1/jobs"] = `{"jobs":[{"id":"j1","channel":"replayed","state":"paused"},
		{"id":"j2","kind":"move","channel":"sqs","to":"moved-to","state":"running"},
		{"id":"j3","channel":"done","state":"done","ended_at":"2001-01-01T00:00:00Z"}]}`
	for _, line := range []string{"channel apply -f - --prune --scope=* --yes", "channel apply -f - --prune --scope=* --dry-run"} {
		f := newFake(t, responses)
		code, _, errs := cli(t, f, fileWith("a", ""), strings.Fields(line)...)
		require.NotZero(t, code)
		for channel, why := range map[string]string{
			"busy-dlq": `"z-busy" stays`, "busy-dlq2": `"busy-dlq" stays`, "sqs-dlq": `"sqs" stays`,
		} {
			require.Regexp(t, `channel "`+channel+`".*`+why, errs)
			require.NotContains(t, fmt.Sprint(f.requests), "DELETE /v1/channels/"+channel)
		}

		// A dry run predicts what a job needs. In a real one, the server decides.
		require.Regexp(t, `channel "replayed".*(j1 is paused|409)`, errs)
		require.Regexp(t, `channel "moved-to".*(j2 is running|409)`, errs)
		require.NotRegexp(t, "done|idle", errs)
		require.Contains(t, fmt.Sprint(f.requests), "GET /v1/channels?stale=0", "a node that is behind would hide a channel")
	}
}

func TestAClusterFollowsADirectory(t *testing.T) {
	cluster, sqsAddr := realNode(t)
	hook := func(value string) string {
		return fileWith("hook", "{name: h, kind: webhook, webhook: {url: 'http://127.0.0.1:1/?k=v', headers: {X-Team: "+value+"}}}")
	}
	files := map[string]string{
		"a.yaml": fileWithQueue("a", "name: qa, redrive: qz"), "z.yaml": fileWithQueue("z", "name: qz"), "hook.yaml": hook("red"),
		"busy.yaml": fileWithQueue("busy", "name: qb"), "idle.yaml": fileWithQueue("idle", "name: qi"),
	}
	run := func(want int, verb string) string {
		t.Helper()
		code, out, errs := cli(t, cluster, "", append(strings.Fields("channel "+verb), "-f", directoryOf(t, files))...)
		require.Equal(t, want, code, "%s: %s%s", verb, out, errs)
		return out + errs
	}

	require.Contains(t, run(exitDrift, "diff --scope=*"), "channel a (at-least-once): new")
	require.NotContains(t, run(exitOK, "apply --yes --prune --scope=*"), "no redrive until", "the target comes first")
	created, err := http.Post("http://"+sqsAddr, "application/x-www-form-urlencoded", strings.NewReader("Action=CreateQueue&QueueName=celery"))
	require.NoError(t, err)
	require.NoError(t, created.Body.Close())
	require.Equal(t, http.StatusOK, created.StatusCode)
	require.NotContains(t, run(exitOK, "diff --scope=*"), "celery")

	files["hook.yaml"] = hook("REDACTED")
	run(exitOK, "diff --scope=*")
	files["hook.yaml"] = hook("blue")
	require.Contains(t, run(exitDrift, "diff --scope=*"), "X-Team")

	files["idle.yaml"] = fileWith("idle", "{name: work, kind: queue, queue: {name: qi}}, {name: log, kind: stdout}")
	run(exitOK, "apply")
	files["idle.yaml"] = fileWith("idle", "{name: log, kind: stdout}, {name: work, kind: queue, queue: {name: qi}}")
	require.Contains(t, run(exitDrift, "diff --scope=*"), "the order of its emitters")

	// The redrive turns round, and a queue moves to a channel whose file is read first.
	files["a.yaml"], files["z.yaml"] = fileWithQueue("a", "name: qa"), fileWithQueue("z", "name: qz, redrive: qa")
	files["0.yaml"], files["idle.yaml"] = fileWithQueue("heir", "name: qi"), fileWith("idle", "")
	require.Contains(t, run(exitDrift, "diff --scope=*"), "channel heir (at-least-once): new")
	require.Contains(t, run(exitFailed, "apply"), "would lose 2 emitters")
	run(exitOK, "apply --remove-emitters")
	run(exitOK, "diff --scope=*")

	code, _, errs := cli(t, cluster, "{}", "send", "busy")
	require.Zero(t, code, errs)
	delete(files, "busy.yaml")
	delete(files, "idle.yaml")
	require.Contains(t, run(exitDrift, "diff --scope=*"), "channel idle: in no file")
	require.NotContains(t, run(exitOK, "apply"), "pruned")
	require.Contains(t, run(exitFailed, "apply --yes --prune --scope=* --dry-run"), `channel "busy" would not be pruned`)
	require.Regexp(t, `(?s)idle .* pruned.*prune channel "busy": .*1 pending.*--discard`, run(exitFailed, "apply --yes --prune --scope=*"))
	require.Regexp(t, `busy .* pruned`, run(exitOK, "apply --yes --prune --scope=* --discard"))
	run(exitOK, "diff --scope=*")

	files["0.yaml"] = fileWithQueue("renamed", "name: qi")
	require.Regexp(t, `(?s)renamed .* created.*heir .* pruned`, run(exitOK, "apply --yes --prune --scope=*"))
	delete(files, "a.yaml")
	require.Contains(t, run(exitFailed, "apply --yes --prune --scope=*"), "has a redrive to its queue qa")
	files = map[string]string{"other.yaml": fileWith("other", "")}
	require.Contains(t, run(exitFailed, "apply --yes --prune --scope=* --discard"), "would delete all channels")

	_, list, _ := cli(t, cluster, "", "channel", "list")
	require.Regexp(t, `^CHANNEL.*\na .*\ncelery .*\nhook .*\nrenamed .*\nz .*\n$`, list)
}

func TestANewChannelIsShownWithOnlyTheKeysThatItsFileStates(t *testing.T) {
	cluster, _ := realNode(t)
	apply := func(file string, flags ...string) string {
		code, out, errs := cli(t, cluster, file, append([]string{"channel", "apply", "-f", "-"}, flags...)...)
		require.Equal(t, exitOK, code, errs)
		return out
	}

	// The concurrency is stated although it is the default, and the second emitter states its retries through an alias.
	const file = `channels:
  - name: orders
    semantics: at-least-once
    order: none
    retention: {max_unresolved: 1GiB}
    emitters:
      - {name: a, kind: stdout, concurrency: 16, retry: &retry {backoff: {max: 9s}}}
      - {name: b, kind: stdout, retry: *retry, filter: data.n < 1}
`
	require.Contains(t, apply(file, "--dry-run"), `channel orders (at-least-once): new
  + emitters[a]
    + concurrency: 16
    + kind: "stdout"
    + retry: {"backoff":{"max":"9s"}}
  + emitters[b]
    + filter: "data.n < 1"
    + kind: "stdout"
    + retry: {"backoff":{"max":"9s"}}
  + name: "orders"
  + order: "none"
  + retention: {"max_unresolved":"1GiB"}
  + semantics: "at-least-once"
`)
	require.Contains(t, apply(file, "--dry-run", "--output", "json"), `"on_invalid"`, "scripts get the whole spec")

	// Once the channel exists, a key that returns to its default is shown.
	apply(file)
	require.Contains(t, apply(strings.Replace(file, " retry: *retry,", "", 1)), `retry.backoff.max: "9s" -> "5m"`)
}
