package clients

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/systems"
)

// bash runs a script in dir, and returns its output.
func bash(t *testing.T, dir, script string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 3*patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-ec", script)
	cmd.Dir, cmd.Env = dir, append(os.Environ(), "GOPROXY=off", "GOWORK=off", "PENSTOCK_TOKEN=")
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s\n%s", script, out)
	return string(out)
}

func repository(t *testing.T) string {
	root, err := filepath.Abs("../..")
	require.NoError(t, err)
	return root
}

// goProgram has what the guide leaves out.
const goProgram = `package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	%q
)

func main() {
%s}
`

// asyncioProgram is the guide's Python example, with AsyncProducer.
const asyncioProgram = `import asyncio, os
from penstock import AsyncProducer, Event

async def main():
    async with AsyncProducer(["127.0.0.1:7070"], "demo", "/shop", token=os.getenv("PENSTOCK_TOKEN")) as shop:
        receipt = await shop.send(Event("order.paid", {"cents": 1200}, key="order-17"), timeout=30)
        print("committed at", receipt.position)

asyncio.run(main())
`

// Each language has a command that installs it and an example. The test changes only the path and the address.
func TestTheFirstExamplesOfTheGuideRunFromAFreshInstall(t *testing.T) {
	systems.Only(t)
	c := startCluster(t, "")
	c.put("demo", "")

	text, err := os.ReadFile("../../docs/guides/sending.md")
	require.NoError(t, err)
	guide := strings.NewReplacer("/path/to/penstock", repository(t), "127.0.0.1:7070", c.Addresses()[0]).Replace(string(text))

	clientPath := reflect.TypeFor[client.Client]().PkgPath()
	projects := map[string]struct{ create, file, run string }{
		"go": {"go mod init example.com/shop", "main.go",
			`test "$(go list -m -f '{{.Path}}' all | xargs)" = "example.com/shop ` + clientPath + `"; go run .`},
		"python":     {"python3 -m venv venv; . venv/bin/activate", "main.py", "python main.py"},
		"typescript": {"echo {} > package.json", "main.mjs", "node main.mjs"},
	}

	inParallel(t, func(t *testing.T, language string) {
		m := regexp.MustCompile("(?s)```sh\n([^`]*)```\\s+```" + language + "\n(.*?)```").FindStringSubmatch(guide)
		require.NotNil(t, m, "the guide has an install command, followed by an example")
		install, example, p, dir := m[1], m[2], projects[language], t.TempDir()
		require.LessOrEqual(t, strings.Count(example, "\n"), 10)

		if language == "go" {
			example = fmt.Sprintf(goProgram, clientPath, example)
		}
		require.NoError(t, os.WriteFile(filepath.Join(dir, p.file), []byte(example), 0o644))

		require.Regexp(t, `(committed at|position) [1-9]\d*\.\d+`, bash(t, dir, p.create+"\n"+install+p.run))
	}, allLanguages...)

	program := strings.ReplaceAll(asyncioProgram, "127.0.0.1:7070", c.Addresses()[0])
	require.Contains(t, bash(t, repository(t), "PYTHONPATH=client/python python3 -B - <<'END'\n"+program+"END"), "committed at")
}

func TestThePackagesHaveTheVersionOfPenstock(t *testing.T) {
	version, err := os.ReadFile("../../VERSION")
	require.NoError(t, err)
	for _, file := range []string{"python/pyproject.toml", "typescript/package.json"} {
		text, err := os.ReadFile("../../client/" + file)
		require.NoError(t, err)
		require.Regexp(t, `version"? ?[=:] "`+regexp.QuoteMeta(strings.TrimSpace(string(version)))+`"`, string(text), file)
	}
}
