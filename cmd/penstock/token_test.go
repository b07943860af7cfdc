package main

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/node/access"
)

func TestNewTokenComesWithItsEntryAndIsNotStored(t *testing.T) {
	code, out, errs := cli(t, nil, "", "token", "new", "shop", "--allow", "producer:orders", "--allow", "viewer", "--deny", "producer:secret", "-o", "json")
	require.Zero(t, code, errs)
	var made struct{ Name, Token, Hash string }
	require.NoError(t, json.Unmarshal([]byte(out), &made))
	want, err := access.Hash(made.Token)
	require.NoError(t, err)
	require.Equal(t, want, made.Hash)

	code, out, _ = cli(t, nil, made.Token+"\n", "token", "hash")
	require.Zero(t, code)
	require.Equal(t, want+"\n", out)

	// A node accepts the printed entry.
	file := filepath.Join(t.TempDir(), "shop.token")
	code, out, errs = cli(t, nil, "", "token", "new", "shop", "--allow", "producer:*", "--write", file)
	require.Zero(t, code, errs)
	table, err := access.ParseTable([]byte(out))
	require.NoError(t, err, out)
	require.NotNil(t, table)
	info, err := os.Stat(file)
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o600), info.Mode().Perm())
	b, err := os.ReadFile(file)
	require.NoError(t, err)
	require.NotContains(t, out, strings.TrimSpace(string(b)))
	code, _, _ = cli(t, nil, "", "token", "new", "shop", "--allow", "producer:*", "--write", file)
	require.NotZero(t, code, "a token is never written over")

	for _, bad := range [][]string{{"new", "shop"}, {"new", "a b", "--allow", "viewer"}, {"new", "x", "--allow", "king"}, {"new", "x", "--allow", "producer"}} {
		code, _, errs = cli(t, nil, "", append([]string{"token"}, bad...)...)
		require.Equal(t, exitUsage, code, "%v: %s", bad, errs)
	}
	code, _, errs = cli(t, nil, "short", "token", "hash")
	require.Equal(t, exitUsage, code)
	require.NotContains(t, errs, "short\n")
}

// The command creates the file or appends to it, and keeps the owner's layout. With a taken name or an unreadable
// result, it changes nothing and leaves no token behind.
func TestAnEntryIsAddedToTheFileOfTokens(t *testing.T) {
	dir := t.TempDir()
	table := filepath.Join(dir, "tokens.yaml")
	add := func(name string) (int, string) {
		code, _, errs := cli(t, nil, "", "token", "new", name, "--allow", "viewer", "--deny", "producer:x", "--write", filepath.Join(dir, name+".token"), "--add", table)
		return code, errs
	}
	names := func() string {
		b, err := os.ReadFile(table)
		require.NoError(t, err)
		_, err = access.ParseTable(b)
		require.NoError(t, err, "%s", b)
		return string(b)
	}
	for _, name := range []string{"a", "b"} {
		code, errs := add(name)
		require.Zero(t, code, errs)
	}
	require.Equal(t, 2, strings.Count(names(), "- name:"))
	before := names()
	require.NoError(t, os.Remove(filepath.Join(dir, "a.token")))
	code, errs := add("a")
	require.NotZero(t, code)
	require.Contains(t, errs, "a token named a exists")
	require.NoFileExists(t, filepath.Join(dir, "a.token"))
	require.Equal(t, before, names())

	hash, err := access.Hash(access.NewToken())
	require.NoError(t, err)
	for _, layout := range []string{"tokens:\n- {name: x, hash: \"" + hash + "\", allow: [viewer]}", "# ours\ntokens:\n  - name: x\n    hash: " + hash + "\n    allow: [viewer]\n\n"} {
		require.NoError(t, os.WriteFile(table, []byte(layout), 0o640))
		_ = os.Remove(filepath.Join(dir, "c.token"))
		code, errs := add("c")
		require.Zero(t, code, errs)
		require.Equal(t, 2, strings.Count(names(), "name:"), names())
		require.True(t, strings.HasPrefix(names(), layout), "the existing content is unchanged")
	}

	require.NoError(t, os.WriteFile(table, []byte("---\r\n---\r\ntokens:\r\n- {name: x, hash: "+hash+", allow: [viewer]}\r\n"), 0o640))
	code, errs = add("007")
	require.Zero(t, code, errs)
	require.NotRegexp(t, `[^\r]\n`, names(), "the file keeps its line endings")

	require.NoError(t, os.WriteFile(table, []byte("<<: {tokens: [{name: x, hash: \""+hash+"\", allow: [viewer]}]}\n"), 0o640))
	code, errs = add("d")
	require.NotZero(t, code)
	require.Contains(t, errs, "comes from an alias or a merge")
	require.NoFileExists(t, filepath.Join(dir, "d.token"))

	require.NoError(t, os.WriteFile(table, []byte("oidc:\n  - {match: {groups: ops}, allow: [viewer]}"), 0o640))
	code, _, errs = cli(t, nil, "", "token", "new", "q", "--allow", "producer:x source=erp/*", "--quota-events", "5", "--quota-bytes", "1MiB",
		"--write", filepath.Join(dir, "q.token"), "--add", table)
	require.Zero(t, code, errs)
	require.Regexp(t, `(?s)^oidc:.*\ntokens:.*source=erp/\*.*events: 5\s+bytes: 1MiB`, names())
	require.NotContains(t, before, "quota", "an entry without a quota has no such key")

	code, _, _ = cli(t, nil, "", "token", "new", "e", "--allow", "viewer", "--add", table)
	require.Equal(t, exitUsage, code, "the token's destination is required")
}

func TestAnEntryIsAddedWhereverTheListOfTokensIs(t *testing.T) {
	token := "{name: a, hash: sha256:" + strings.Repeat("a", 64) + ", allow: [viewer]}"
	oidc := "oidc: [{match: {sub: me}, allow: [admin]}]\n"

	for _, file := range []string{
		"tokens:\n  - " + token + "\n---\n",
		"tokens:\n  - " + token + "\n...\n",
		"tokens:\n  - " + token + "\n" + oidc,
		"tokens: [" + token + "]\n",
		oidc + "---\n",
		oidc + "tokens:\n",
		oidc + "tokens: []\n",
	} {
		dir := t.TempDir()
		table := filepath.Join(dir, "tokens.yaml")
		require.NoError(t, os.WriteFile(table, []byte("# keep\n"+file), 0o600))

		code, _, errs := cli(t, nil, "", "token", "new", "b", "--allow", "viewer", "--write", filepath.Join(dir, "b.token"), "--add", table)
		require.Zero(t, code, "%s%s", file, errs)

		text, err := os.ReadFile(table)
		require.NoError(t, err)
		parsed, err := access.ParseTable(text)
		require.NoError(t, err)
		require.Len(t, parsed.Tokens(), strings.Count(file, token)+1, "%s", text)
		require.Contains(t, string(text), "# keep")
		require.Equal(t, strings.Contains(file, oidc), strings.Contains(string(text), oidc))
	}
}

func TestCommandsSendTheTokenToTheNode(t *testing.T) {
	f := newFake(t, map[string]string{"GET /v1/channels": `{"channels":[]}`})
	var shown []string
	handler := f.Config.Handler
	f.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		shown = append(shown, r.Header.Get("Authorization"))
		handler.ServeHTTP(w, r)
	})

	file := filepath.Join(t.TempDir(), "token")
	require.NoError(t, os.WriteFile(file, []byte("from-a-file\n"), 0o600))
	run := func(environ []string, args ...string) int {
		var out, errs strings.Builder
		a := &app{stdin: strings.NewReader(""), stdout: &out, stderr: &errs, environ: append(environ, "PENSTOCK_ADDR="+f.URL)}
		return a.run(t.Context(), append([]string{"channel", "list"}, args...))
	}

	require.Zero(t, run(nil))
	require.Zero(t, run(nil, "--token-file", file))
	require.Zero(t, run([]string{"PENSTOCK_TOKEN_FILE=" + file}))
	require.Zero(t, run([]string{"PENSTOCK_TOKEN=from-the-environment", "PENSTOCK_TOKEN_FILE=" + file}))
	require.Zero(t, run([]string{"PENSTOCK_TOKEN=from-the-environment"}, "--token-file", file), "a flag wins over a variable")
	require.Equal(t, []string{"", "Bearer from-a-file", "Bearer from-a-file", "Bearer from-the-environment", "Bearer from-a-file"}, shown)

	require.Equal(t, exitUsage, run(nil, "--token-file", file+".none"))
	require.NoError(t, os.WriteFile(file, []byte("two tokens\n"), 0o600))
	require.Equal(t, exitUsage, run(nil, "--token-file", file))
}

// listenAsServiceManager opens a notification socket. Its path is relative, because the absolute path of a test's
// directory can be too long for a socket.
func listenAsServiceManager(t *testing.T) (l *net.UnixConn, socket string) {
	t.Chdir(t.TempDir())
	socket = "notify"

	l, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: socket, Net: "unixgram"})
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	return l, socket
}

func TestNotifierReportsStatesToTheServiceManager(t *testing.T) {
	l, socket := listenAsServiceManager(t)
	n := notifier{socket: socket}

	n.reloading() // SIGHUP must not make a node ready while it waits for its seeds
	n.reloaded()
	n.ready()
	n.reloading()
	n.reloaded()
	n.stopping()
	(&notifier{}).ready() // no service manager is listening

	var got []string
	b := make([]byte, 256)
	require.NoError(t, l.SetReadDeadline(time.Now().Add(time.Minute)))
	for range 4 {
		k, err := l.Read(b)
		require.NoError(t, err)
		got = append(got, string(b[:k]))
	}

	require.Equal(t, "READY=1", got[0])
	require.True(t, strings.HasPrefix(got[1], "RELOADING=1\nMONOTONIC_USEC="), got[1])
	require.Equal(t, []string{"READY=1", "STOPPING=1"}, got[2:])
}

// The watchdog is not fed without progress, or if the service manager watches no process or another one.
func TestTheWatchdogIsFedWhileThereIsProgress(t *testing.T) {
	l, socket := listenAsServiceManager(t)
	checks := make(chan error)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		n := notifier{socket: socket, log: slog.New(slog.DiscardHandler)}
		n.watchdog(ctx, time.Millisecond, func(context.Context) error { return <-checks })
	}()
	told := func(within time.Duration) string {
		b := make([]byte, 64)
		require.NoError(t, l.SetReadDeadline(time.Now().Add(within)))
		n, _ := l.Read(b)
		return string(b[:n])
	}
	for range 2 {
		checks <- nil
		require.Equal(t, "WATCHDOG=1", told(time.Minute))
	}
	checks <- errors.New("stuck")
	checks <- errors.New("stuck") // the one before was seen through
	require.Empty(t, told(time.Millisecond))
	checks <- nil
	require.Equal(t, "WATCHDOG=1", told(time.Minute))
	cancel()
	close(checks)
	<-done

	every := func(pid, usec string) time.Duration {
		return watchdogInterval(func(name string) string { return map[string]string{"WATCHDOG_PID": pid, "WATCHDOG_USEC": usec}[name] })
	}
	own := strconv.Itoa(os.Getpid())
	require.Equal(t, 30*time.Second, every(own, "60000000"))
	require.Equal(t, 30*time.Second, every("", "60000000"))
	for _, none := range []time.Duration{every(own, ""), every(own, "0"), every(own, "x"), every("1", "60000000")} {
		require.Zero(t, none)
	}
}
