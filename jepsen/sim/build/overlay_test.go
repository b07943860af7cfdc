package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
)

// fakeToolchain has a runtime that consists of the texts which the hooks look for.
func fakeToolchain(t *testing.T) (tools toolchain, runtimeDir string) {
	tools = toolchain{GOVERSION: goRelease + ".3", GOROOT: t.TempDir(), GOMODCACHE: t.TempDir()}
	runtimeDir = filepath.Join(tools.GOROOT, "src", "runtime")
	require.NoError(t, os.MkdirAll(runtimeDir, 0o755))
	require.NoError(t, os.MkdirAll(filepath.Join(runtimeDir, mapsDir), 0o755))

	sources := map[string]string{}
	for _, h := range hooks {
		sources[h.file] += h.after + "\n"
	}
	for name, source := range sources {
		require.NoError(t, os.WriteFile(filepath.Join(runtimeDir, name), []byte(source), 0o644))
	}
	return tools, runtimeDir
}

func TestTheOverlayHasEveryHookAndLeavesTheToolchainUnchanged(t *testing.T) {
	tools, dir := fakeToolchain(t)

	files, err := patchRuntime(tools)

	require.NoError(t, err)
	for _, h := range hooks {
		path := filepath.Join(dir, h.file)
		require.Contains(t, files[path], h.after+h.code)

		onDisk, err := os.ReadFile(path)
		require.NoError(t, err)
		require.NotContains(t, string(onDisk), h.code)
	}
}

func TestTheOverlayIsRefusedForAnotherRelease(t *testing.T) {
	tools, _ := fakeToolchain(t)
	tools.GOVERSION = "go1.99.0"

	_, err := patchRuntime(tools)

	require.ErrorContains(t, err, "this is go1.99.0")
}

func TestTheOverlayIsRefusedForAToolchainInTheModuleCache(t *testing.T) {
	tools, _ := fakeToolchain(t)
	tools.GOMODCACHE = filepath.Dir(tools.GOROOT)

	_, err := patchRuntime(tools)

	require.ErrorContains(t, err, "module cache")
}

func TestTheOverlayIsRefusedIfAHookHasLostItsPlace(t *testing.T) {
	tools, dir := fakeToolchain(t)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "select.go"), []byte("package runtime"), 0o644))

	_, err := patchRuntime(tools)

	require.ErrorContains(t, err, "runtime/select.go")
}

func TestTheOverlayIsRefusedIfAMapHashesAKeyInAnotherWay(t *testing.T) {
	for _, line := range []string{"hash := m.typ().Hasher(key, m.seed)", "hash = memHash128AES(key, m.seed)"} {
		tools, dir := fakeToolchain(t)
		require.NoError(t, os.WriteFile(filepath.Join(dir, mapsDir, "map.go"), []byte(line), 0o644))

		_, err := patchRuntime(tools)

		require.ErrorContains(t, err, "hashes a key in another way")
	}
}

func TestTheChangedRuntimeMakesTheSameChoicesInEveryProcess(t *testing.T) {
	systems.Only(t)
	tools, err := findToolchain()
	require.NoError(t, err)
	if err := tools.checkSupported(); err != nil {
		t.Skipf("the simulator can't fix its schedule with this installation of Go: %v", err)
	}

	_, err = patchRuntime(tools)
	require.NoError(t, err, "the hooks must fit every supported toolchain")

	program := filepath.Join(t.TempDir(), "choices")
	require.NoError(t, compile("./testdata/choices", program, map[string]string{}))
	choices := func(args ...string) []string {
		cmd := exec.CommandContext(t.Context(), program, args...)
		cmd.Env = append(os.Environ(), "GOMAXPROCS=1")
		output, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", output)
		return strings.Split(string(output), "\n")
	}

	first, second := choices(), choices("at", "other", "addresses")

	require.Len(t, second, len(first))
	for i := range first {
		assert.Equal(t, first[i], second[i])
	}
}
