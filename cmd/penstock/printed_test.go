package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"html"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
)

// computed stands for a part of a command that is only known at run time.
const computed = "§"

var (
	// A command ends at a quote, a tag, a redirection, a comment or the punctuation of the sentence around it.
	commandInText = regexp.MustCompile("(?:^|[\\s`\"'(>])(penstock(?: +(?:[\\w§/=-]|[.:]\\w)+)+)")
	substitution  = regexp.MustCompile(`%(\[\d\])?[sdvq]|\{\{.*?\}\}|\{\w+\}`)
	// In running text, a lower-case word after the command belongs to the sentence.
	argumentInText = regexp.MustCompile(`^(-|§|[A-Z]+\b)`)
)

// printedCommand is a command line in one of the product's strings.
type printedCommand struct {
	where string
	args  []string
	// complete is set if the text offers the command to be copied, rather than mentioning it by name.
	complete bool
}

// textOf returns the string that an expression builds. It reports false if the expression builds none.
func textOf(expr ast.Expr) (string, bool) {
	switch e := expr.(type) {
	case *ast.BasicLit:
		text, err := strconv.Unquote(e.Value)
		return text, err == nil && e.Kind == token.STRING
	case *ast.BinaryExpr:
		return joinTexts("", e.X, e.Y), e.Op == token.ADD
	case *ast.CallExpr:
		switch types.ExprString(e.Fun) {
		case "fmt.Sprint":
			return joinTexts("", e.Args...), true
		case "selector", "flags.String": // in node/diagnose and in dlq.go
			return " §/§", true
		case "command": // in node/console
			return "penstock " + joinTexts(" ", e.Args...), true
		case "dlqCommand": // in node/console
			return "penstock dlq " + joinTexts(" ", e.Args[0]) + " §/§ " + joinTexts(" ", e.Args[2:]...), true
		}
	}
	return "", false
}

func joinTexts(separator string, exprs ...ast.Expr) string {
	var parts []string
	for _, expr := range exprs {
		text, ok := textOf(expr)
		if !ok {
			text = computed
		}
		parts = append(parts, text)
	}
	return strings.Join(parts, separator)
}

func commandsInText(where, text string) (all []printedCommand) {
	text = substitution.ReplaceAllString(text, computed)
	for _, m := range commandInText.FindAllStringSubmatchIndex(text, -1) {
		before, line, after := text[:m[2]], text[m[2]:m[3]], text[m[3]:]
		all = append(all, printedCommand{
			where:    where,
			args:     strings.Fields(line)[1:],
			complete: (before == "" && strings.TrimSpace(after) == "") || strings.HasSuffix(before, "<pre>"),
		})
	}
	return all
}

func commandsInFile(t *testing.T, path string) (all []printedCommand) {
	source, err := os.ReadFile(path)
	require.NoError(t, err)
	if filepath.Ext(path) == ".html" {
		return commandsInText(path, html.UnescapeString(string(source)))
	}

	files := token.NewFileSet()
	file, err := parser.ParseFile(files, path, source, parser.SkipObjectResolution)
	require.NoError(t, err)

	ast.Inspect(file, func(node ast.Node) bool {
		expr, _ := node.(ast.Expr)
		text, ok := textOf(expr)
		found := commandsInText(path, text)
		if !ok || len(found) == 0 {
			return true
		}
		for _, c := range found {
			c.where = files.Position(node.Pos()).String()
			all = append(all, c)
		}
		return false
	})
	return all
}

func printedCommands(t *testing.T, dirs ...string) (all []printedCommand) {
	for _, dir := range dirs {
		require.NoError(t, filepath.WalkDir("../../"+dir, func(path string, _ fs.DirEntry, err error) error {
			isSource := strings.HasSuffix(path, ".go") && !strings.HasSuffix(path, "_test.go")
			if isSource || strings.HasSuffix(path, ".html") {
				all = append(all, commandsInFile(t, path)...)
			}
			return err
		}))
	}
	return all
}

// notCommands are the words that follow "penstock" in the domains of hashes, in the headers of files and in prose.
var notCommands = []string{
	"acceptor", "command", "compaction", "dead", "dialler", "directory", "hello", "history", "id", "ids", "kept", "receipt", "timeline",
	"backup chain", "job batch", "job end", "job event",
}

// checkPrinted returns an error if the command line would reject the command as a usage error.
func checkPrinted(t *testing.T, addr string, c printedCommand) error {
	line := strings.Join(c.args, " ") + " "
	if slices.ContainsFunc(notCommands, func(words string) bool { return strings.HasPrefix(line, words+" ") }) {
		return nil
	}

	cmd, rest, _ := new(app).rootCommand().Find(c.args)
	if cmd.HasSubCommands() && len(rest) > 0 && strings.HasPrefix(rest[0], computed) {
		return nil // the subcommand is only known at run time
	}
	if !cmd.HasParent() && !strings.HasPrefix(line, "-") {
		return fmt.Errorf("unknown command %q", c.args[0])
	}

	// Cut off the rest of the sentence. A command that is then left without arguments is only mentioned.
	args := c.args
	if !c.complete {
		end := 0
		for end < len(rest) && (argumentInText.MatchString(rest[end]) || (end > 0 && takesValue(cmd, rest[end-1]))) {
			end++
		}
		if end == 0 {
			return nil
		}
		args = args[:len(args)-len(rest)+end]
	}

	// These would start servers, so only their flags are checked.
	if slices.Contains([]string{"server", "dev", "bench", "drill"}, args[0]) {
		return cmd.ParseFlags(args)
	}

	// A computed value or a placeholder may be a name, CHANNEL/EMITTER, a number or an address.
	var complaint strings.Builder
	for _, value := range []string{"1.0", "a/b", "1", addr} {
		complaint.Reset()
		a := &app{
			stdin:   strings.NewReader(""),
			stdout:  io.Discard,
			stderr:  &complaint,
			environ: []string{"PENSTOCK_ADDR=" + addr},
		}
		fill := strings.NewReplacer("§/§", "a/b", "CHANNEL", "a", "EMITTER", "b", "--state §", "--state dead", "ROLE", "viewer", "NAME", "name", computed, value)
		filled := fill.Replace(strings.Join(args, " "))
		if a.run(t.Context(), strings.Fields(filled)) != exitUsage {
			return nil
		}
	}
	return fmt.Errorf("usage error: %s", complaint.String())
}

func takesValue(cmd *cobra.Command, arg string) bool {
	flag := cmd.Flag(strings.TrimPrefix(arg, "--"))
	if short, ok := strings.CutPrefix(arg, "-"); ok && len(short) == 1 {
		flag = cmd.Flags().ShorthandLookup(short)
	}
	return strings.HasPrefix(arg, "-") && flag != nil && flag.NoOptDefVal == ""
}

// rejectingNode returns the address of a node that ends each command at its first request.
func rejectingNode(t *testing.T) string {
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/problem+json")
		w.WriteHeader(http.StatusForbidden)
		fmt.Fprint(w, `{"status":403,"title":"forbidden"}`)
	}))
	t.Cleanup(node.Close)
	return node.URL
}

func requireAccepted(t *testing.T, commands []printedCommand) {
	require.Greater(t, len(commands), 40, "the search for commands has stopped working")
	addr := rejectingNode(t)
	t.Chdir(t.TempDir()) // some commands write files

	for _, c := range commands {
		assert.NoError(t, checkPrinted(t, addr, c), "%s: penstock %s", c.where, strings.Join(c.args, " "))
	}
}

// The commands really run, because many of them check their required flags only then.
func TestPrintedCommandsAreAcceptedByTheCommandLine(t *testing.T) {
	systems.Only(t)
	requireAccepted(t, printedCommands(t, "cluster", "cmd/penstock", "emit", "fsm", "internal/certs", "internal/secret", "internal/tool/demo", "node"))
}

// This is the short form of the test above.
func TestPrintedCommandsOfFindingsAndExplainAreAccepted(t *testing.T) {
	requireAccepted(t, printedCommands(t, "node/diagnose", "node/explain"))
}

func TestPrintedCommandCheckFindsMistakes(t *testing.T) {
	addr := rejectingNode(t)
	for _, text := range []string{
		"penstock delayed cancel %s",
		"penstock emitter purge %s",
		"penstock emitter retry",
		"penstock emitter restart %s",
		"Run penstock dlq replay --all to send them again.",
		"Run `penstock repair` first.",
	} {
		commands := commandsInText("", text)
		require.Len(t, commands, 1, text)
		require.Error(t, checkPrinted(t, addr, commands[0]), text)
	}
}
