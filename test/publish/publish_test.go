package publish

import (
	"archive/zip"
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
)

const (
	address = "example.com/someone/penstock"
	version = "v0.3.0"
)

func TestOthersBuildWithTheClientAndThePluginModuleOnceThePathIsSet(t *testing.T) {
	systems.Only(t)
	repository, proxy, program := t.TempDir(), t.TempDir(), t.TempDir()
	run(t, "../..", nil, "sh", "-c", `git ls-files -z | tar -c --null -T - | tar -x -C "$0"`, repository)
	run(t, repository, nil, "sh", "-c", "git init -q && git add -Af")
	run(t, repository, nil, "make", "module-path", "MODULE=example.org/first")
	run(t, repository, nil, "make", "module-path", "MODULE="+address)
	require.Empty(t, run(t, repository, nil, "sh", "-c", "git grep -l example.org/firs[t] -- ':!test/publish'; gofmt -l ."))
	for _, module := range []string{".", "client", "plugin", "connect", "bench"} {
		listed := run(t, filepath.Join(repository, module), nil, "go", "list", "-test", "./...") // fails if an import is not found
		require.True(t, strings.HasPrefix(listed, address), listed)
	}
	run(t, repository, nil, "go", "test", "-vet=off", "./test/repo") // The import rules and the links must still hold.

	publish(t, repository, "client", proxy)
	publish(t, repository, "plugin", proxy)
	example, err := os.ReadFile(filepath.Join(repository, "plugin/example/main.go"))
	require.NoError(t, err)
	write(t, filepath.Join(program, "main.go"), example)
	write(t, filepath.Join(program, "client.go"), fmt.Appendf(nil, "package main\n\nimport %q\n\nvar _ = client.New\n", address+"/client"))
	settings := strings.Fields(run(t, ".", nil, "go", "env", "GOMODCACHE", "GOPROXY"))
	env := []string{
		fmt.Sprintf("GOPROXY=file://%s,file://%s/cache/download,%s", proxy, settings[0], settings[1]),
		"GOMODCACHE=" + t.TempDir(), "GOSUMDB=off", "GOFLAGS=-modcacherw " + os.Getenv("GOFLAGS"),
	}
	run(t, program, env, "go", "mod", "init", "example.net/program")
	run(t, program, env, "go", "get", address+"/client@"+version, address+"/plugin@"+version)
	run(t, program, env, "go", "build", "-o", "program")
	built := run(t, program, env, "go", "version", "-m", "program")
	require.Contains(t, built, address+"/client\t"+version)
	require.Contains(t, built, address+"/plugin\t"+version)
	require.NotContains(t, built, "=>", "a module was replaced")
}

// publish writes a module as the GOPROXY protocol lays it out (https://go.dev/ref/mod#goproxy-protocol).
func publish(t *testing.T, repository, folder, proxy string) {
	files, module := os.DirFS(filepath.Join(repository, folder)), address+"/"+folder
	var archive bytes.Buffer
	w := zip.NewWriter(&archive)
	for name := range strings.FieldsSeq(run(t, filepath.Join(repository, folder), nil, "git", "ls-files")) {
		content, err := fs.ReadFile(files, name)
		require.NoError(t, err)
		entry, err := w.Create(module + "@" + version + "/" + name)
		require.NoError(t, err)
		_, err = entry.Write(content)
		require.NoError(t, err)
	}
	require.NoError(t, w.Close())
	goMod, err := fs.ReadFile(files, "go.mod")
	require.NoError(t, err)
	base := filepath.Join(proxy, module, "@v", version)
	write(t, base+".zip", archive.Bytes())
	write(t, base+".mod", goMod)
	write(t, base+".info", fmt.Appendf(nil, `{"Version": %q}`, version))
}

func write(t *testing.T, path string, content []byte) {
	require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
	require.NoError(t, os.WriteFile(path, content, 0o644))
}

func run(t *testing.T, dir string, env []string, name string, args ...string) string {
	t.Helper()
	var errors strings.Builder
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Dir, cmd.Env, cmd.Stderr = dir, append(os.Environ(), env...), &errors
	out, err := cmd.Output()
	require.NoError(t, err, "%s %q\n%s%s", name, args, out, &errors)
	return string(out)
}
