package compose

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
)

const pythonExample = "/usr/local/lib/penstock/example.py"

func conformance(executable string) []string {
	return []string{"connector", "conformance", executable, "files", "--dir", "/var/lib/penstock",
		"--source", `{"path":"/test/lines"}`, "--sink", `{"path":"/var/lib/penstock"}`}
}

// oneShot replaces the unit's commands and keeps its rules. The container ends with the service.
const oneShot = `[Unit]
DefaultDependencies=no
SuccessAction=exit-force
FailureAction=exit-force
[Service]
Type=oneshot
Restart=no
RestartForceExitStatus=
WatchdogSec=0
StandardOutput=append:/test/output
ExecStartPre=
ExecStart=
`

// jit maps memory as a runtime with a compiler does.
var jit = []string{"/usr/bin/python3", "-c", `import mmap; mmap.mmap(-1, 4096, prot=7); print("compiled")`}

func TestPluginsConformInTheImagesAndUnderTheUnitsRules(t *testing.T) {
	systems.Only(t)
	systems.OnlyInAll(t)
	e, err := findEngine(t)
	if err != nil {
		t.Skipf("no plugin ran in a container: %v", err)
	}
	p, dir := newProject(t, e), t.TempDir()
	require.NoError(t, os.Chmod(dir, 0o755))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "lines"), []byte("1\n2\n3\n"), 0o644))
	require.NoError(t, quiet([]string{"CGO_ENABLED=0"}, "go", "build", "-o", dir, "penstock/plugin/example"))
	base, python := p.name+":base", p.name+":python"
	t.Cleanup(func() { _, _ = p.docker("rmi", python, base) })
	p.must(p.output("testdata/base.sh", base))
	p.must(p.docker("build", "--network", "none", "-f", root+"/deploy/python/Dockerfile", "-t", python,
		"--build-arg", "BASE="+base, "--build-arg", "PENSTOCK="+p.name+":test", root+"/plugin/python"))
	p.step("images built")

	const lastRule = "decides on each unusual event"
	for image, executable := range map[string]string{p.name + ":test": "/test/example", python: pythonExample} {
		run := []string{"run", "--rm", "--network", "none", "--read-only", "--cap-drop", "ALL", "-v", dir + ":/test:ro", image}
		require.Contains(t, p.must(p.docker(append(run, conformance(executable)...)...)), lastRule)
	}
	p.step("conform in the images")

	binary := []string{"/usr/local/bin/penstock"}
	out := p.underTheUnit(python, dir, "", slices.Concat(binary, conformance("/test/example")), slices.Concat(binary, conformance(pythonExample)), jit)
	require.Equal(t, 2, strings.Count(out, lastRule), out)
	require.Contains(t, out, "PermissionError", "both suites pass, and then the unit's rules stop the last command")
	dropIn, err := os.ReadFile(root + "/deploy/systemd/plugins-jit.conf")
	require.NoError(t, err)
	require.Equal(t, "compiled\n", p.underTheUnit(python, dir, string(dropIn), jit))
}

// underTheUnit has a real systemd run the commands as penstock.service, until one fails. It returns their output.
func (p *project) underTheUnit(image, dir, dropIn string, commands ...[]string) string {
	dropIn += oneShot
	for _, words := range commands {
		dropIn += "ExecStart='" + strings.Join(words, "' '") + "'\n"
	}
	require.NoError(p.t, os.WriteFile(filepath.Join(dir, "test.conf"), []byte(dropIn), 0o644))
	require.NoError(p.t, os.WriteFile(filepath.Join(dir, "output"), nil, 0o644))
	repository, err := filepath.Abs(root)
	require.NoError(p.t, err)
	console, ended := p.docker("run", "--rm", "--tty", "--network", "none", "--user", "0", "--cgroupns", "private", "--no-healthcheck",
		"--cap-add", "SYS_ADMIN", "--security-opt", "apparmor=unconfined", "--entrypoint", "/boot.sh", "-v", dir+":/test",
		"-v", repository+"/test/compose/testdata/boot.sh:/boot.sh:ro",
		"-v", repository+"/deploy/systemd/penstock.service:/etc/systemd/system/penstock.service:ro",
		"-v", dir+"/test.conf:/etc/systemd/system/penstock.service.d/test.conf:ro", image)
	out, err := os.ReadFile(filepath.Join(dir, "output"))
	require.NoError(p.t, err)
	require.NotEmpty(p.t, out, "systemd: %v\n%s", ended, console)
	return string(out)
}
