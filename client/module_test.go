package client

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

func TestAModuleOutsideTheRepositoryBuildsAProducerWithTheClientAlone(t *testing.T) {
	here, err := os.Getwd()
	noError(t, err)
	dir := t.TempDir()
	noError(t, os.CopyFS(dir, os.DirFS("testdata/producer")))
	goMod := fmt.Sprintf("module example.com/producer\n\ngo 1.26.0\n\nrequire penstock/client v0.0.0\n\nreplace penstock/client => %q\n", here)
	noError(t, os.WriteFile(filepath.Join(dir, "go.mod"), []byte(goMod), 0o644))
	goTool := func(args ...string) string {
		cmd := exec.CommandContext(t.Context(), "go", args...)
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "GOFLAGS=-mod=mod", "GOPROXY=off", "GOWORK=off", "CGO_ENABLED=0")
		out, err := cmd.CombinedOutput()
		holds(t, err == nil, err, string(out))
		return string(out)
	}
	equal(t, "example.com/producer\npenstock/client\n", goTool("list", "-m", "-f", "{{.Path}}", "all"))

	n := serve(t, func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"index":9,"accepted":1,"events":[{"id":"order-1/0","position":"9.0"}]}`)
	})
	equal(t, "committed at 9.0\n", goTool("run", ".", n.URL))
}
