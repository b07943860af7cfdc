package publish

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

const (
	// With the suffix .git, the go command asks Git directly, which the test redirects to a local repository.
	address = "example.com/someone/penstock.git"
	version = "0.9.1"
)

func TestOthersInstallTheProgramsAndImportTheLibrariesOfARelease(t *testing.T) {
	systems.Only(t)
	systems.OnlyInAll(t)
	repository, origin, bin := t.TempDir(), t.TempDir(), t.TempDir()
	git := gitEnvironment(t, origin)

	run(t, "../..", nil, "sh", "-c", `git ls-files -z | tar -c --null -T - | tar -x -C "$0"`, repository)
	run(t, repository, git, "sh", "-c", "git init -q && git add -Af")
	run(t, repository, nil, "make", "module-path", "MODULE=example.org/first")
	run(t, repository, nil, "make", "module-path", "MODULE="+address)
	require.Empty(t, run(t, repository, nil, "sh", "-c", "git grep -l example.org/firs[t] -- ':!test/publish'; gofmt -l ."))
	for _, module := range []string{".", "client", "plugin", "connect", "bench"} {
		listed := run(t, filepath.Join(repository, module), nil, "go", "list", "-test", "./...") // fails if an import is not found
		require.True(t, strings.HasPrefix(listed, address), listed)
	}
	run(t, repository, nil, "go", "test", "-vet=off", "./test/repo") // The import rules and the links must still hold.

	// These are the steps of RELEASING.md, and the one of the workflow that tags the modules.
	run(t, repository, git, "sh", "-ec", `
		git init -q --bare "$0" && git remote add origin "$0"
		echo "$1" >VERSION && git commit -qam release
		git tag "v$1" && git push -q --atomic origin HEAD "v$1"
		make publish-modules`, origin, version)

	// The module cache is new, and takes the modules of third parties from this machine's cache if it can.
	settings := strings.Fields(run(t, ".", nil, "go", "env", "GOMODCACHE", "GOPROXY"))
	user := append([]string{
		fmt.Sprintf("GOPROXY=file://%s/cache/download,%s", settings[0], strings.TrimSuffix(settings[1], ",direct")),
		"GONOPROXY=" + address,
		"GOSUMDB=off",
		"GOMODCACHE=" + t.TempDir(),
		"GOFLAGS=-modcacherw " + os.Getenv("GOFLAGS"),
		"GOBIN=" + bin,
	}, git...)

	t.Run("libraries", func(t *testing.T) {
		program := t.TempDir()
		run(t, program, nil, "cp", filepath.Join(repository, "plugin/example/main.go"), ".")
		source := fmt.Appendf(nil, "package main\n\nimport %q\n\nvar _ = client.New\n", address+"/client")
		require.NoError(t, os.WriteFile(filepath.Join(program, "client.go"), source, 0o644))

		run(t, program, user, "go", "mod", "init", "example.net/program")
		run(t, program, user, "go", "get", address+"/client@v"+version, address+"/plugin@v"+version)
		run(t, program, user, "go", "build", "-o", "program")

		built := run(t, program, user, "go", "version", "-m", "program")
		require.Contains(t, built, address+"/client\tv"+version)
		require.Contains(t, built, address+"/plugin\tv"+version)
		require.NotContains(t, built, "=>", "a module was replaced")
	})

	t.Run("connectors", func(t *testing.T) {
		run(t, t.TempDir(), user, "go", "install", address+"/connect/cmd/penstock-connect@v"+version)
		require.Contains(t, run(t, bin, nil, "./penstock-connect", "version"), "penstock-connect "+version+" (")
	})

	t.Run("server", func(t *testing.T) {
		// The server needs a module around it for as long as go.mod replaces go-metrics (docs/start/install.md).
		dir := t.TempDir()
		run(t, dir, user, "go", "mod", "init", "install")
		run(t, dir, user, "go", "mod", "edit", "-replace", "github.com/hashicorp/go-metrics=github.com/hashicorp/go-metrics@v0.6.1")
		run(t, dir, user, "go", "get", address+"/cmd/penstock@v"+version)
		run(t, dir, user, "go", "install", address+"/cmd/penstock")

		require.Contains(t, run(t, bin, nil, "./penstock", "version"), "penstock "+version+" (")
		requireDelivery(t, filepath.Join(bin, "penstock"))
	})
}

func TestMakeInstallPutsBothProgramsIntoGOBIN(t *testing.T) {
	systems.Only(t)
	bin := t.TempDir()
	run(t, "../..", []string{"GOBIN=" + bin}, "make", "install", "VERSION="+version)

	require.Contains(t, run(t, bin, nil, "./penstock", "version"), "penstock "+version+" (")
	require.Contains(t, run(t, bin, nil, "./penstock-connect", "version"), "penstock-connect "+version+" (")
	requireDelivery(t, filepath.Join(bin, "penstock"))
}

// gitEnvironment returns the variables with which Git finds the address in the directory origin, and reaches no host.
func gitEnvironment(t *testing.T, origin string) []string {
	config := filepath.Join(t.TempDir(), "gitconfig")
	content := fmt.Appendf(nil, `
		[user]
			name = test
			email = test@example.com
		[maintenance]
			auto = false
		[protocol]
			allow = never
		[protocol "file"]
			allow = always
		[url "file://%s"]
			insteadOf = https://%s
			insteadOf = https://%s
		`, origin, address, strings.TrimSuffix(address, ".git"))
	require.NoError(t, os.WriteFile(config, content, 0o644))
	return []string{"GIT_CONFIG_GLOBAL=" + config}
}

// requireDelivery starts a development cluster, and waits until its sample channel has written an event to a file.
func requireDelivery(t *testing.T, binary string) {
	data, port := t.TempDir(), launch.Ports(t, 10)
	dev := exec.Command(binary, "dev", "--nodes", "1", "--data", data, "--port-base", strconv.Itoa(port))
	log := filepath.Join(t.TempDir(), "log")
	process, err := launch.Start(dev, log)
	require.NoError(t, err)
	t.Cleanup(process.Kill)

	waitForText(t, log, "READY")
	run(t, data, nil, "sh", "-c", `echo '{"installed":true}' | "$0" send --addr "$1" demo`, binary, launch.Addr(port))
	waitForText(t, filepath.Join(data, "out"), `"installed":true`)
}

// waitForText waits until the text appears in a file, or anywhere in a directory.
func waitForText(t *testing.T, path, text string) {
	wait.For(t, text+" in "+path, func() error { return exec.Command("grep", "-rqF", text, path).Run() })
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
