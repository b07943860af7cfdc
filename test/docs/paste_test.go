package docs

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/wait"
)

func anyOf(patterns ...string) *regexp.Regexp { return regexp.MustCompile(strings.Join(patterns, "|")) }

// These patterns classify a call, which is a program with its expanded arguments.
var (
	// A harmful call destroys data, releases events, or stops a node.
	harmful = anyOf(
		`penstock (\w+ )?(delete|discard|purge|cancel|remove|replace|demote|revoke|restore|replay|resume|retry|move)\b`,
		`penstock (delayed send|wal repair|.*--(yes|prune|discard|force|take-over))\b`,
		`kubectl .*\b(delete|replace|drain|scale|restart)\b`,
		`helm .*\b(upgrade|rollback|uninstall)\b`,
		`docker.* (down|up|stop|restart|prune)\b`,
		`systemctl (start|stop|restart|reload)\b`,
		`(^| )(rm|mv|dd|kill|pkill|truncate|mkfs\S*) `,
		`git push|-delete\b|\b(DELETE|DROP|TRUNCATE)\b|/v1/\S*/(replay|discard|purge)\b`,
	)

	// A preview prints something that the reader must judge, even if it succeeds.
	preview = anyOf(`--dry-run( |$)`, `channel diff`, `backup verify`)

	// Nothing at all may follow a prerequisite that failed.
	prerequisite = anyOf(`^cd `, ` restore `, `cluster recover`)

	// These calls guard nothing: wait fails for a killed process, and kill does nothing without a process id.
	noGuard = anyOf(`^wait\b`, `^cat .*\.pid$`)
)

// stubs replaces every program with a function that records its call, and fails call number $FAILING.
const stubs = `
asks='penstock (replay|channel (delete|apply .*--(prune|discard))|dlq (replay|discard)|delayed cancel|emitter (move|purge|retry)|cluster (remove|replace))'
answered=' --(yes|dry-run|id)( |$)'
forwards_input='^(ssh|docker compose (run|exec)|kubectl .*exec -it?) '

stub() {
  local call="$*" output=output calls rest

  # Waiting for the input keeps the calls of a pipeline in order. A program that gets none does nothing.
  if [ -p /dev/stdin ] && ! read -r output; then return; fi
  echo "${call//$'\n'/ }" >> .calls

  if [[ /dev/stdin -ef .block && ($call =~ $forwards_input || ($call =~ $asks && ! $call =~ $answered)) ]]; then
    read -rd '' rest
    if [ "$rest" ]; then echo "$call swallows the next line" >&2; fi
  fi

  mapfile calls < .calls
  [ ${#calls[@]} != "$FAILING" ] && echo "$output"
}

command_not_found_handle() { stub "$@"; }
for name in cd kill wait . source command exec; do eval "$name() { stub $name \"\$@\"; }"; done

# A loop that waits for real output would never end, so each one repeats at most once.
repeat_once() { (( repeated = !repeated )); }
`

var (
	programPath  = regexp.MustCompile(`(?m)(^|\s)(?:\S*bin/([a-z])|\S*/(\w+\.sh\b))`)
	absolutePath = regexp.MustCompile(`(^|[\s<>("'=])/(\w)`)
	background   = regexp.MustCompile(`(?m) &$`)
	pauseOfLoop  = regexp.MustCompile(`sleep [\d.]+[;\s]+done`)
	redirection  = regexp.MustCompile(`([<>]) ?([\w.][\w./-]*\w)`)
	variable     = regexp.MustCompile(`\$\{?([A-Za-z_]\w*)(:\?)?`)
	closesShell  = regexp.MustCompile(`(?m)(^|[;&|{]|\b(then|else|do))\s*(exit\b|set +-[a-z]*e|set .*errexit)`)
)

// unset is the value of a variable that a block neither sets nor checks.
const unset = "<unset>"

// paste feeds a block to a shell that carries on after errors, and returns the calls and the shell's error output.
// The call with the number failing fails, counting from 1.
func paste(t *testing.T, block string, failing int) (calls []string, stderr string) {
	dir := t.TempDir()
	write := func(name, text string) {
		require.True(t, filepath.IsLocal(name), name)
		require.NoError(t, os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o700))
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}

	// Keep the block away from real programs and files, and make its calls run one after the other.
	block = programPath.ReplaceAllString(block, "$1$2$3")
	block = absolutePath.ReplaceAllString(block, "$1./$2")
	block = strings.ReplaceAll(block, "PATH=", "PATH_IN_BLOCK=")
	block = background.ReplaceAllString(block, "")
	block = pauseOfLoop.ReplaceAllString(block, "repeat_once || break; done")

	write(".block", stubs+block)
	write(".calls", "")
	for _, m := range redirection.FindAllStringSubmatch(block, -1) {
		name := m[2]
		if m[1] == ">" {
			name += ".sibling" // An output needs only its directory.
		}
		write(name, "")
	}

	var env []string
	for _, m := range variable.FindAllStringSubmatch(block, -1) {
		value := unset
		if m[2] != "" || strings.Contains(block, m[1]+"=") {
			value = "value"
		}
		env = append(env, m[1]+"="+value)
	}

	// The shell reads the block from its standard input, where a command can swallow the rest, as on a terminal.
	input, err := os.Open(filepath.Join(dir, ".block"))
	require.NoError(t, err)
	defer input.Close()

	ctx, cancel := context.WithTimeout(t.Context(), wait.Limit)
	defer cancel()

	var errorOutput strings.Builder
	cmd := exec.CommandContext(ctx, "bash")
	cmd.Dir, cmd.Stdin, cmd.Stderr = dir, input, &errorOutput
	cmd.Env = append(env, "PATH=/nonexistent", "HOME="+dir, fmt.Sprint("FAILING=", failing))
	require.NoError(t, cmd.Start())
	_ = cmd.Wait() // Only the calls matter, not the status of the last one.
	require.NoError(t, ctx.Err(), block)

	recorded, err := os.ReadFile(filepath.Join(dir, ".calls"))
	require.NoError(t, err)
	return strings.FieldsFunc(string(recorded), func(r rune) bool { return r == '\n' }), errorOutput.String()
}

func isHarmful(call string) bool { return harmful.MatchString(call) && !preview.MatchString(call) }

// hazardOf returns the first reason why a block is not safe to paste, or "".
func hazardOf(t *testing.T, block string) string {
	if closesShell.MatchString(block) {
		return "the block can close the reader's shell"
	}

	calls, stderr := paste(t, block, 0)
	if stderr != "" {
		return stderr
	}

	for i, call := range calls {
		if isHarmful(call) && strings.Contains(call, unset) {
			return fmt.Sprintf("%q uses an unchecked variable", call)
		}

		for _, later := range calls[i+1:] {
			applies := strings.Contains(later, "channel apply") && !preview.MatchString(later)
			if preview.MatchString(call) && (applies || isHarmful(later)) {
				return fmt.Sprintf("%q runs before the reader has seen the result of %q", later, call)
			}
		}

		// The stubs end a loop after its repetition, whereas a real one would go on waiting.
		isRepetition := i > 0 && call == calls[i-1]
		if isRepetition || noGuard.MatchString(call) {
			continue
		}

		withFailure, _ := paste(t, block, i+1)
		for _, later := range withFailure[min(i+1, len(withFailure)):] {
			if later == call {
				break // A loop has repeated the step, and this time it succeeded.
			}
			if isHarmful(later) || prerequisite.MatchString(call) {
				return fmt.Sprintf("%q runs although %q failed", later, call)
			}
		}
	}
	return ""
}

var (
	fencedBlock   = regexp.MustCompile("(?ms)^ *```(\\w*)\n(.*?)^ *```$")
	indentedBlock = regexp.MustCompile(`(?m)(^  .*\n)+`)
	helmAction    = regexp.MustCompile(`\{\{.*?\}\}`)
	commandLine   = regexp.MustCompile(`(?m)^ *((bin/)?penstock|kubectl|helm|docker|systemctl|ssh|sudo|make|curl|cd|rm) \S`)
)

// shellBlocks returns the blocks of commands in Markdown, including those that don't name their language.
func shellBlocks(text string) []string {
	var found []string
	for _, m := range fencedBlock.FindAllStringSubmatch(text, -1) {
		language, body := m[1], m[2]
		if slices.Contains([]string{"sh", "bash", "shell"}, language) || (language == "" && commandLine.MatchString(body)) {
			found = append(found, body)
		}
	}
	return found
}

// allPages returns the repository's Markdown files by their paths.
func allPages(t *testing.T) map[string]string {
	pages := map[string]string{}
	err := fs.WalkDir(os.DirFS(root), ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() && slices.Contains([]string{".git", "bin", "dist", "node_modules"}, entry.Name()) {
			return fs.SkipDir
		}

		if strings.HasSuffix(path, ".md") {
			pages[path] = read(t, path)
		}
		return nil
	})
	require.NoError(t, err)
	require.Contains(t, pages, "README.md")
	return pages
}

func TestEveryBlockIsSafeToPaste(t *testing.T) {
	t.Parallel()

	const notes = "deploy/helm/penstock/templates/NOTES.txt"
	printed := map[string][]string{notes: indentedBlock.FindAllString(helmAction.ReplaceAllString(read(t, notes), "prod"), -1)}
	for path, text := range allPages(t) {
		printed[path] = shellBlocks(text)
	}

	for path, blocks := range printed {
		for _, block := range blocks {
			if hazard := hazardOf(t, block); hazard != "" {
				t.Errorf("%s: %s\n%s", path, hazard, block)
			}
		}
	}
}

func TestThePasteCheckNoticesEachKindOfHazard(t *testing.T) {
	t.Parallel()

	for block, want := range map[string]string{
		"some-new-check\nkubectl delete pvc data":                      `although "some-new-check" failed`,
		"first\nsecond && /bin/rm -r data":                             `although "first" failed`,
		"cd /etc/penstock\ncat > node.yaml < new.yaml":                 "although",
		"bin/penstock restore --from file\npenstock server &":          "although",
		"for n in a b; do kill $n || break; penstock health; done":     `although "penstock health" failed`,
		"id=$(list | awk 1) && helm rollback prod $id":                 `although "list" failed`,
		"penstock backup verify file && docker compose down --volumes": "before the reader has seen",
		"penstock emitter purge orders/billing\npenstock status":       "swallows",
		"ssh n1 uptime\nssh n2 uptime":                                 "swallows",
		`rm -r "$DATA"/wal`:                                            "unchecked variable",
		"set -eu":                                                      "close",
		"penstock health || exit 1":                                    "close",
	} {
		require.Contains(t, hazardOf(t, block+"\n"), want, block)
	}
}

func TestEveryRestoreVerifiesItsBackupFirst(t *testing.T) {
	restores := regexp.MustCompile(` restore .*--from`)

	found := 0
	for path, text := range allPages(t) {
		for section := range strings.SplitSeq(text, "\n##") {
			steps := shellBlocks(section)
			if !slices.ContainsFunc(steps, restores.MatchString) {
				continue
			}

			found++
			heading, _, _ := strings.Cut(section, "\n")
			before := steps[:slices.IndexFunc(steps, harmful.MatchString)]
			if !strings.Contains(strings.Join(before, ""), "backup verify") {
				t.Errorf("%s, ##%s: no block verifies the backup before the first harmful one", path, heading)
			}
		}
	}
	require.GreaterOrEqual(t, found, 4, "there are restores for machines, Compose, Kubernetes and a point in time")
}

func TestTheRecipeForMixedBatchesStatesItsConditionsFirst(t *testing.T) {
	_, section, _ := strings.Cut(read(t, "docs/operate/troubleshooting.md"), "\n## I sent events by mistake\n")
	beforeSteps, _, found := strings.Cut(section, "\n1. ")
	require.True(t, found)

	for _, condition := range []string{"at-most-once", "retention.keep", "free space", "draining", "delayed events"} {
		require.Contains(t, beforeSteps, condition)
	}
}
