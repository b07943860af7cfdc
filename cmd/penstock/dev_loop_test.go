package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/delivery"
	"penstock/internal/secret"
	"penstock/node"
)

// devFile returns a file whose second channel has its secrets on line 11.
func devFile(channel, secrets string) string {
	return fmt.Sprintf(`channels:
  - {name: %[1]s-first, semantics: at-least-once, order: none, emitters: [{name: out, kind: stdout}]}
  - name: %[1]s
    semantics: at-least-once
    order: none
    emitters:
      - name: billing
        kind: webhook
        webhook:
          url: http://127.0.0.1:1/
          secrets: [%[2]s]
`, channel, secrets)
}

func saveIn(t *testing.T, dir, name, text string) string {
	t.Helper()
	path := filepath.Join(dir, name)
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func loadedDevSpec(t *testing.T, stderr io.Writer, files ...string) *devSpec {
	t.Helper()
	s := newDevSpec(&app{stderr: stderr}, devOptions{files: files})
	require.NoError(t, s.load(s.read()))
	return s
}

func TestDevNamesTheNextStepAfterAWrongGuess(t *testing.T) {
	file := func(channel, secrets string) string {
		return saveIn(t, t.TempDir(), "c.yaml", devFile(channel, secrets))
	}

	kept := t.TempDir()
	require.NoError(t, os.Mkdir(filepath.Join(kept, "n1"), 0o700))

	for want, flags := range map[string][]string{
		`c.yaml:11: channel "a": .*penstock secret new --write`: {"-f", file("a", "whsec_literal")},
		`11:\d+: .*put the reference in quotes`:                 {"-f", file("a", "${file:key}")},
		`created with --nodes 1`:                                {"--data", kept},
		`3:\d+: .*declared twice`:                               {"-f", saveIn(t, t.TempDir(), "c.yaml", "channels:\n- name: a\n- name: a")},
		`would mean both`:                                       {"-f", file("a", `"${file:key}"`), "-f", file("b", `"${file:key}"`)},
		`--set; .*penstock dev -f FILE`:                         {"--set", "emitters.secret_dirs=/tmp"},
		`use --port-base`:                                       {"--port", "0"},
		`usage: penstock dev \[-f FILE\]`:                       {"channels.yaml"},
		`want a regular file`:                                   {"-f", "-"},
	} {
		code, _, errs := cli(t, nil, "", append([]string{"dev"}, flags...)...)
		require.NotZero(t, code)
		require.Regexp(t, want, errs)
		require.NotContains(t, errs, "whsec_literal")
	}
}

func TestDevHintsFitTheUsersFile(t *testing.T) {
	file := saveIn(t, t.TempDir(), "c.yaml", `channels:
  - name: payments
    semantics: at-least-once
    order: none
    emitters:
      - {name: billing, kind: stdout, filter: data.cents > 0}
      - {name: receipts, kind: queue}
`)
	channels := channelsOf(loadedDevSpec(t, io.Discard, file).declared)

	hints := strings.Join(devHints(channels, "node:7070", "http://node:7075"), "\n")
	require.Contains(t, hints, "sqs get-queue-url --queue-name receipts")
	require.Contains(t, hints, "penstock send payments --addr node:7070")
	require.Contains(t, hints, "to reach billing, send an event that matches its filter: data.cents > 0")
	require.NotContains(t, hints, "to reach receipts")

	// Without a file there is no queue yet.
	hints = strings.Join(devHints(nil, "node:7070", "http://node:7075"), "\n")
	require.Contains(t, hints, "sqs create-queue --queue-name jobs")
	require.Contains(t, hints, "penstock send "+sampleChannel)
}

func TestDevSecretsAreThoseThatTheFileRefersTo(t *testing.T) {
	dir := t.TempDir()
	saveIn(t, dir, "key", "value\n")
	private := saveIn(t, dir, "private", "hush")
	elsewhere := saveIn(t, t.TempDir(), "key", "value")
	t.Setenv("WEBHOOK_SECRET", "value")

	storeFor := func(ref string) *secret.Store {
		return loadedDevSpec(t, io.Discard, saveIn(t, dir, "c.yaml", devFile("a", `"`+ref+`"`))).secrets.store
	}

	for _, ref := range []string{"${file:key}", "${file:./key}", "${file:" + elsewhere + "}", "${env:WEBHOOK_SECRET}"} {
		value, err := storeFor(ref).Read(t.Context(), ref)
		require.NoError(t, err)
		require.Equal(t, "value", value)
	}

	for ref, advice := range map[string]string{"${file:missing}": "secret new --write " + dir, "${env:NEVER_SET}": "export it before"} {
		_, err := storeFor(ref).Read(t.Context(), ref)
		require.ErrorContains(t, err, advice)
	}

	for _, undeclared := range []string{"${file:private}", "${file:" + private + "}", "${env:WEBHOOK_SECRET}"} {
		_, err := storeFor("${file:key}").Read(t.Context(), undeclared)
		require.ErrorContains(t, err, "penstock dev -f FILE")
	}
}

// watchDuring watches s while edit runs, and for a minute afterwards. It must be called in a bubble.
func watchDuring(t *testing.T, s *devSpec, apply func() error, edit func()) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	go s.watch(ctx, apply)

	// Edit between two readings.
	time.Sleep(devPollInterval / 2)
	edit()
	time.Sleep(time.Minute)

	cancel()
	synctest.Wait()
}

func TestDevAppliesASaveOnceHoweverTheEditorWrites(t *testing.T) {
	text := devFile("new", "")
	for name, begin := range map[string]func(path string) error{
		"rename":   func(path string) error { return os.Rename(path, path+"~") },
		"truncate": func(path string) error { return os.Truncate(path, 0) },
		"valid half": func(path string) error {
			half, _, _ := strings.Cut(text, "  - name: new")
			return os.WriteFile(path, []byte(half), 0o600)
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			var stderr strings.Builder
			dir := t.TempDir()
			path := saveIn(t, dir, "c.yaml", devFile("old", ""))
			s := loadedDevSpec(t, &stderr, path)

			var applied []string
			apply := func() error {
				applied = append(applied, s.names()...)
				return nil
			}
			watchDuring(t, s, apply, func() {
				require.NoError(t, begin(path))
				time.Sleep(devPollInterval)
				saveIn(t, dir, "c.yaml", text)
			})

			require.Equal(t, []string{"new-first", "new"}, applied, name)
			require.Empty(t, stderr.String(), name)
		})
	}
}

func TestDevReportsAFailedReloadOnceAndRetriesIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var stderr strings.Builder
		dir := t.TempDir()
		s := loadedDevSpec(t, &stderr, saveIn(t, dir, "c.yaml", devFile("a", "")))

		tries := 0
		apply := func() error {
			tries++
			if tries < 3 {
				return errors.New("no leader")
			}
			if tries < 5 {
				return errors.New("rejected")
			}
			return nil
		}
		watchDuring(t, s, apply, func() {
			saveIn(t, dir, "c.yaml", devFile("a", "literal"))
			time.Sleep(time.Minute)
			saveIn(t, dir, "c.yaml", devFile("b", ""))
		})

		require.Equal(t, 1, strings.Count(stderr.String(), "c.yaml:11:"))
		require.Equal(t, 1, strings.Count(stderr.String(), "no leader"))
		require.Equal(t, 1, strings.Count(stderr.String(), "rejected"))
		require.Equal(t, 5, tries)
	})
}

func TestAttemptLinesAreBoundedAndSuccessesDoNotHideAFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		printer := &attemptPrinter{out: &out}

		attempt := node.Attempt{Channel: "orders", Emitter: "billing", EventID: "e1", EventType: "paid"}
		attempt.Events = 3
		attempt.Took = 2 * time.Millisecond
		for range 1000 {
			printer.print(attempt)
		}

		attempt.Class = delivery.ClassTransient
		attempt.Status = 503
		printer.print(attempt)
		time.Sleep(2 * time.Second)
		printer.print(node.Attempt{EventID: "two\nlines"})

		lines := strings.Split(strings.TrimSpace(out.String()), "\n")[attemptLinesPerSecond:]
		require.Len(t, lines, 3)
		require.Contains(t, lines[0], "orders/billing  e1 (paid) and 2 more  2.0ms  failed: 503")
		require.Contains(t, lines[1], "980 attempts not shown: 980 delivered, 0 failed")
	})
}

func TestDevOutputWaitsForReadyButNotBeyondTheStop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		_, err := (&gatedWriter{out: io.Discard, stopped: ctx.Done()}).Write([]byte("payload"))
		require.Error(t, err)

		unread, blocked := io.Pipe()
		defer unread.Close()
		require.ErrorIs(t, writeLine(ctx, blocked, "READY"), context.DeadlineExceeded)
	})
}

func TestDevPortsStayReservedUntilTheyAreReleased(t *testing.T) {
	ports, err := newDevPorts(0, 3)
	require.NoError(t, err)
	defer ports.release()
	addr := ports.addr(2, gossipPortOffset)

	// A node closes and reopens some of its ports while it starts.
	for range 2 {
		listener, err := ports.Listen(net.ListenConfig{}, addr)
		require.NoError(t, err)
		require.NoError(t, listener.Close())
	}

	_, err = net.Listen("tcp", addr)
	require.ErrorIs(t, err, syscall.EADDRINUSE)
	_, err = net.ListenPacket("udp", addr)
	require.ErrorIs(t, err, syscall.EADDRINUSE)
}
