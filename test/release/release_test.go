// Package release tests the files that "make release" builds, the steps that publish them, and the workflows.
package release

import (
	"debug/buildinfo"
	"debug/elf"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
)

const root = "../.."

// The test builds only this machine's platform, because cross-compiling takes minutes.
func TestReleaseIsReproducibleAndInstalls(t *testing.T) {
	systems.Only(t)
	need(t, exec.Command("make", "-C", root, "release-deps"))
	version := strings.TrimSpace(read(t, root+"/VERSION"))
	dist := build(t)
	suffix := "_" + version + "_linux_" + runtime.GOARCH
	binary := filepath.Join(dist, "penstock"+suffix)
	connect := filepath.Join(dist, "penstock-connect"+suffix)

	t.Run("checksums", func(t *testing.T) {
		run(t, exec.Command("env", "-C", dist, "sha256sum", "--check", "SHA256SUMS"))
		require.Equal(t, read(t, dist+"/SHA256SUMS"), read(t, build(t)+"/SHA256SUMS"))
	})
	t.Run("binaries", func(t *testing.T) {
		checkBinary(t, binary)
		checkBinary(t, connect)
		checkBinary(t, filepath.Join(dist, "penstock-jepsen"+suffix))
	})
	t.Run("image", func(t *testing.T) {
		dir := t.TempDir()
		run(t, exec.Command("tar", "-C", dir, "-xf", binary+".image.tar.gz"))
		run(t, exec.Command("tar", "-C", dir, "-xf", dir+"/layer.tar"))
		entrypoint := run(t, exec.Command("jq", "-j", ".config.Entrypoint[0]", dir+"/config.json"))
		run(t, exec.Command("cmp", binary, dir+entrypoint))
		run(t, exec.Command("cmp", connect, dir+entrypoint+"-connect"))
	})
	t.Run("published image", func(t *testing.T) {
		systems.OnlyInAll(t)
		p := newPublisher(t)
		p.dist = dist
		image := p.startRegistry() + "/someone/penstock:" + version
		run(t, p.make("publish-image"))
		p.shell(`"$0" export --platform "linux/$1" "$2" - | tar -xO usr/local/bin/penstock | cmp - "$3"`,
			program(t, "crane"), runtime.GOARCH, image, binary)
	})
	for _, format := range []string{"deb", "rpm"} {
		t.Run(format, func(t *testing.T) {
			need(t, inThrowawayRoot(t, "true"))
			out := run(t, inThrowawayRoot(t, "bash /install.sh /penstock_*."+format, "testdata/install.sh", binary+"."+format))
			require.Contains(t, out, "penstock "+version+" (go")
		})
	}
}

func build(t *testing.T) (dist string) {
	dist = t.TempDir()
	// Another Go would compile everything again.
	run(t, exec.Command("make", "-C", root, "release", "RELEASE_GO=local", "DIST="+dist, "PLATFORMS=linux/"+runtime.GOARCH))
	return dist
}

// checkBinary checks that a binary is static and starts, and that its SBOM lists every foreign module.
func checkBinary(t *testing.T, path string) {
	file, err := elf.Open(path)
	require.NoError(t, err)
	defer file.Close()
	require.Nil(t, file.Section(".interp"), "%s needs a dynamic linker", path)
	run(t, exec.Command(path, "--help"))

	info, err := buildinfo.ReadFile(path)
	require.NoError(t, err)
	require.NotEmpty(t, info.Deps)
	sbom := read(t, path+".cdx.json")
	for _, module := range info.Deps {
		if module.Path == "penstock/client" || module.Path == "penstock/plugin" {
			continue
		}
		if module.Replace != nil {
			module = module.Replace
		}
		require.Contains(t, sbom, "pkg:golang/"+module.Path+"@")
	}
}

func inThrowawayRoot(t *testing.T, command string, files ...string) *exec.Cmd {
	args := []string{"--mount", "--net", "--pid", "--kill-child", "testdata/throwaway.sh", t.TempDir(), command}
	return exec.Command("unshare", append(args, files...)...)
}

// need skips the test if the machine cannot run the command.
func need(t *testing.T, cmd *exec.Cmd) {
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Skipf("this machine cannot run %s: %v\n%s", cmd, err, out)
	}
}

func run(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s:\n%s", cmd, out)
	return string(out)
}

func read(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	require.NoError(t, err)
	return string(b)
}
