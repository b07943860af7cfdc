package pluginhost

import (
	"context"
	"crypto/sha256"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"penstock/internal/spec"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testplugin"
	"penstock/internal/untrusted"
	"penstock/plugin"
)

func TestMain(m *testing.M) {
	testplugin.ServeIfAsked()
	goleak.VerifyTestMain(m)
}

var (
	testSpec = spec.Plugin{Name: "test", Timeout: spec.DefaultPluginTimeout, MaxMemory: spec.DefaultPluginMemory}
	testID   = &plugin.Instance{Role: plugin.RoleSink, Channel: "c", Name: "e"}
)

// hostOf runs a shell script as the plugin "test". $SELF serves testplugin. The directory is too long for a socket.
func hostOf(t *testing.T, script string) *Host {
	self, err := os.Executable()
	require.NoError(t, err)
	path, text := filepath.Join(t.TempDir(), "plugin"), []byte("#!/bin/sh\nSELF="+self+"\n"+script)
	require.NoError(t, os.WriteFile(path, text, 0o700))
	sum := sha256.Sum256(text)
	return New(Config{
		Dir:         filepath.Join(t.TempDir(), strings.Repeat("long", 40)),
		Executables: map[string]Executable{"test": {path, sum[:]}},
		Env:         []string{"SHARED_*", "GORACE"},
		Logger:      slog.New(slog.DiscardHandler),
	})
}

func requireNoDirectoryLeft(t *testing.T, h *Host) {
	left, _ := os.ReadDir(h.cfg.Dir)
	require.Empty(t, left)
}

func TestAPluginGetsAPrivatePlaceAndLeavesNothingBehind(t *testing.T) {
	t.Setenv("PENSTOCK_SECRET_X", "1")
	t.Setenv("SHARED_X", "1")
	t.Setenv("OTEL_EXPORTER_OTLP_HEADERS", "key=1")
	h := hostOf(t, "sleep 600 >/dev/null 2>&1 & echo $! >helper; env >env; exec $SELF")
	p, err := h.Start(t.Context(), testSpec, testID)
	require.NoError(t, err)
	require.NoError(t, p.CheckHealth(t.Context()))
	read := func(file string) string {
		b, err := os.ReadFile(fmt.Sprintf("/proc/%d/cwd/%s", p.pid, file))
		require.NoError(t, err)
		return strings.TrimSpace(string(b))
	}
	require.Contains(t, read("env"), "SHARED_X=1")
	require.NotContains(t, read("env"), "PENSTOCK_")
	require.NotContains(t, read("env"), "OTEL_")
	info, err := os.Stat(h.cfg.Dir)
	require.NoError(t, err)
	require.EqualValues(t, 0o700, info.Mode().Perm())
	helper, _ := strconv.Atoi(read("helper"))
	require.Positive(t, residentBytes(helper))

	p.Close()
	require.Eventually(t, func() bool { return residentBytes(helper) == 0 }, time.Minute, 5*time.Millisecond)
	requireNoDirectoryLeft(t, h)
}

func TestABadStartIsExplained(t *testing.T) {
	for script, reason := range map[string]string{
		"echo no module grpc >&2; exit 3":               "exit status 3 after some output: no module grpc",
		"echo hello; sleep 600":                         "is not the handshake 1|1|unix|SOCKET|grpc: hello",
		"echo '1|2|unix|s|grpc'; sleep 600":             "Plugin version: 2",
		"echo '1|1|tcp|127.0.0.1:1|grpc'; sleep 600":    "is not the handshake",
		"echo '1|1|unix|s|grpc|CERTIFICATE'; sleep 600": "is not the handshake",
		"cat /dev/zero":                                 "floods its output",
	} {
		h := hostOf(t, script)
		_, err := h.Start(t.Context(), testSpec, testID)
		require.Error(t, err, script)
		require.Contains(t, untrusted.Reveal(err), reason, script)
		requireNoDirectoryLeft(t, h)
	}
}

func TestASilentStartEndsWithItsContext(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	_, err := hostOf(t, "sleep 600").Start(ctx, testSpec, testID)
	require.ErrorContains(t, err, "deadline exceeded")
}

func TestOnlyAListedExecutableWithItsChecksumRuns(t *testing.T) {
	h := hostOf(t, "exec $SELF")
	_, err := h.Start(t.Context(), spec.Plugin{Name: "sh"}, testID)
	require.ErrorContains(t, err, "not in the node's plugins.executables")
	h.cfg.Executables["test"].SHA256[0]++
	_, err = h.Start(t.Context(), testSpec, testID)
	require.ErrorContains(t, err, "does not have the checksum")
}

func TestRestartsBackOffAndMetricsEndWithTheSupervisor(t *testing.T) {
	h, began := hostOf(t, "exit 1"), time.Now()
	s := h.Supervise(testSpec, testID)
	require.Eventually(t, func() bool { return s.failures.Load() >= 3 }, time.Minute, 5*time.Millisecond)
	require.GreaterOrEqual(t, time.Since(began), 3*minBackoff)
	require.Equal(t, 2, testutil.CollectAndCount(h.Metrics()))
	s.Close()
	require.Zero(t, testutil.CollectAndCount(h.Metrics()))
}

func TestAPluginThatFloodsIsNotRestartedAtOnce(t *testing.T) {
	s := hostOf(t, "exec yes >&2").Supervise(testSpec, testID)
	defer s.Close()
	require.Eventually(t, func() bool { return s.failures.Load() > 0 }, time.Minute, 5*time.Millisecond)
	require.Never(t, func() bool { return s.failures.Load() > 1 }, 10*minBackoff, 20*time.Millisecond)
}

func TestAFrozenIdlePluginIsFoundByTheHealthCheckAndCannotDelayAStop(t *testing.T) {
	systems.Only(t)
	h := hostOf(t, "exec $SELF")
	frozen := func(timeout time.Duration) *Process {
		g := testSpec
		g.Timeout = spec.Duration(timeout)
		p, err := h.Start(t.Context(), g, testID)
		require.NoError(t, err)
		require.NoError(t, syscall.Kill(p.pid, syscall.SIGSTOP))
		return p
	}

	watched, stopped := frozen(time.Second), frozen(time.Hour)
	<-watched.Done()
	require.ErrorContains(t, watched.Err(), "within its timeout of 1s")

	stopped.Close()
	require.ErrorIs(t, stopped.Err(), ErrStopIgnored)
}

func TestTheMemoryOfChildrenCounts(t *testing.T) {
	systems.Only(t)
	g := testSpec
	g.MaxMemory = 16 << 20
	_, err := hostOf(t, "(head -c 50000000 /dev/zero; sleep 600) | tail").Start(t.Context(), g, testID)
	require.ErrorContains(t, err, "more than its max_memory")
}
