package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/cluster/datadir"
	"penstock/internal/humanize"
	"penstock/internal/logbuffer"
	"penstock/node"
	"penstock/node/storage"
	"penstock/node/storage/backup/archive"
	"penstock/node/storage/backup/encryption"
	"penstock/wal"
)

// The exit codes of client commands. node.ExitCode has the additional codes of a server.
const (
	exitOK          = 0
	exitFailed      = 1
	exitUsage       = 2
	exitDamage      = 3
	exitUnknown     = 4
	exitNothingSent = 5
	exitNoMatch     = 6
	exitDrift       = 7
)

// app is one run of the command line. Its streams and environment are fields, so that tests can set them.
type app struct {
	stdin          io.Reader
	stdout, stderr io.Writer
	environ        []string
	args           []string
	isRoot         bool

	// logBuffer is set only by the commands that run a node.
	logBuffer *logbuffer.Writer

	// These fields hold the flags that several commands share.
	addr        string
	output      string
	timeout     time.Duration
	tokenFile   string
	tls         tlsFlags
	stale       bool
	yes         bool
	assignedIDs []string
	variables   variableFlags
}

// usageError marks invalid arguments or flags.
type usageError struct{ error }

// errReported fails a command whose output already explains the failure. errActionUnknown does the same with the
// exit code for an unknown outcome.
var (
	errReported      = errors.New("")
	errActionUnknown = fmt.Errorf("%w", errReported)
)

// run executes the command that args select and returns the exit code.
func (a *app) run(ctx context.Context, args []string) int {
	a.args = args
	a.stdout, a.stderr = escaper{a.stdout}, escaper{a.stderr}

	root := a.rootCommand()
	root.SetArgs(args)
	root.SetIn(a.stdin)
	root.SetOut(a.stdout)
	root.SetErr(a.stderr)
	addCompletion(root)

	err := root.ExecuteContext(ctx)
	if err != nil && !errors.Is(err, errReported) {
		fmt.Fprintln(a.stderr, "penstock: "+err.Error()+a.hint(err))
	}

	if a.logBuffer != nil {
		a.logBuffer.Flush()
	}
	return exitCode(err)
}

// hint returns advice for the errors that new users run into.
func (a *app) hint(err error) string {
	p, responded := client.AsProblem(err)

	// Errors from the AWS SDK have this method. They are not about a node, so none of the hints apply.
	var fromAWS interface{ Service() string }

	switch {
	case errors.As(err, &fromAWS):
		return ""
	case !responded && errors.Is(err, syscall.ECONNREFUSED):
		return " (is the node running? set its address with --addr or $PENSTOCK_ADDR)"
	case !responded && errors.Is(err, syscall.ECONNRESET):
		return " (is this the node's HTTP port?)"
	case !responded:
		return tlsHint(err)
	case p.Kind() == "no-such-channel":
		return " (see `penstock channel list`)"
	case p.Kind() == "no-such-route":
		return " (the node may be older than this command)"
	case p.Kind() == "unauthorized":
		return a.tokenHint()
	}
	return ""
}

// tokenHint explains how to pass a token.
func (a *app) tokenHint() string {
	if t, err := a.token(); err == nil && t != "" {
		return " (the node did not accept the token from --token-file, $PENSTOCK_TOKEN_FILE or $PENSTOCK_TOKEN)"
	}
	return " (--token-file FILE, $PENSTOCK_TOKEN_FILE or $PENSTOCK_TOKEN)"
}

func exitCode(err error) int {
	var usage usageError
	var damage *wal.DamageError
	switch {
	case err == nil:
		return exitOK
	case errors.Is(err, errActionUnknown):
		return exitUnknown
	case errors.Is(err, errDrift):
		return exitDrift
	case errors.Is(err, errNoMatch):
		return exitNoMatch
	case errors.Is(err, errNothingSent):
		return exitNothingSent
	case errors.As(err, &usage):
		return exitUsage
	case errors.As(err, &damage), errors.Is(err, archive.ErrDamaged), errors.Is(err, encryption.ErrDamaged), errors.Is(err, encryption.ErrNotEncrypted):
		return exitDamage
	case storage.IsOtherVersion(err):
		return datadir.ExitVersion
	case client.Unknown(err):
		return exitUnknown
	}
	return node.ExitCode(err)
}

func (a *app) rootCommand() *cobra.Command {
	root := &cobra.Command{
		Use:   "penstock",
		Short: "Accept events over HTTP, store them durably and deliver them",
		Long: `Penstock accepts events over HTTP. It acknowledges a request once a majority of the nodes has it on disk.
It then delivers every event to the emitters of its channel, with retries and a dead letter queue.

Commands take CHANNEL or CHANNEL/EMITTER as their first argument, and an event by the id that its producer gave it.
To try Penstock on this machine, run "penstock dev --demo".`,
		SilenceErrors: true,
		SilenceUsage:  true,
	}
	root.SetFlagErrorFunc(flagError)

	f := root.PersistentFlags()
	f.StringVar(&a.addr, "addr", a.defaultAddr(), "nodes to talk to, comma-separated host:port (or $PENSTOCK_ADDR)")
	f.StringVarP(&a.output, "output", "o", "table", "table | wide | json, or csv for lists of events")
	f.StringVar(&a.tokenFile, "token-file", a.defaultTokenFile(), "file that contains your token (or $PENSTOCK_TOKEN_FILE, or the token itself in $PENSTOCK_TOKEN)")
	f.DurationVar(&a.timeout, "timeout", 15*time.Second, "timeout for one request to one node")
	a.addTLSFlags(root)

	root.PersistentPreRunE = func(cmd *cobra.Command, _ []string) error {
		if err := rejectSwallowedFlags(cmd); err != nil {
			return err
		}
		if err := rejectEmptySelectors(cmd); err != nil {
			return err
		}

		if err := a.checkOutput(cmd); err != nil {
			return err
		}
		return a.resolveTimes(cmd)
	}

	group(root)
	showVersion := root.Flags().Bool("version", false, "print the version")
	root.RunE = func(cmd *cobra.Command, _ []string) error {
		if *showVersion {
			return a.versionCommand().RunE(cmd, nil)
		}
		return cmd.Help()
	}

	a.addCommands(root)
	acceptDays(root)
	useShortSwitches(root)
	return root
}

// addCompletion adds cobra's completion command. Call it after the output is set. It makes an unknown shell a
// usage error, where cobra would print help and succeed.
func addCompletion(root *cobra.Command) {
	root.InitDefaultCompletionCmd()
	for _, c := range root.Commands() {
		if c.Name() == "completion" {
			group(c)
			for _, shell := range c.Commands() {
				shell.Args = args(cobra.NoArgs)
			}
		}
	}
}

func (a *app) getenv(name string) string {
	for _, kv := range a.environ {
		if v, ok := strings.CutPrefix(kv, name+"="); ok {
			return v
		}
	}
	return ""
}

func (a *app) defaultAddr() string {
	if v := a.getenv("PENSTOCK_ADDR"); v != "" {
		return v
	}
	return "127.0.0.1:7070"
}

// defaultTokenFile returns the default of --token-file. The flag takes precedence over $PENSTOCK_TOKEN, which takes
// precedence over $PENSTOCK_TOKEN_FILE.
func (a *app) defaultTokenFile() string {
	if a.getenv("PENSTOCK_TOKEN") != "" {
		return ""
	}
	return a.getenv("PENSTOCK_TOKEN_FILE")
}

// group makes c a container for subcommands. It prints its help, or rejects an unknown subcommand.
func group(c *cobra.Command) *cobra.Command {
	c.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) > 0 {
			return usageError{fmt.Errorf("unknown command %q for %q%s", args[0], cmd.CommandPath(), suggestCommand(cmd, args[0]))}
		}
		return nil
	}
	c.RunE = func(cmd *cobra.Command, _ []string) error { return cmd.Help() }
	return c
}

// suggestCommand suggests commands for a mistyped word.
func suggestCommand(cmd *cobra.Command, word string) string {
	if ours, ok := synonyms[cmd.Name()][word]; ok {
		return "; did you mean " + ours + "?"
	}

	// Cobra applies its default distance only when it builds the error itself.
	cmd.SuggestionsMinimumDistance = 2
	near := cmd.SuggestionsFor(word)
	if word == "" || len(near) == 0 {
		return ""
	}
	return "; did you mean " + strings.Join(near, " or ") + "?"
}

// args turns a wrong number of arguments into a usage error.
func args(check cobra.PositionalArgs) cobra.PositionalArgs {
	return func(cmd *cobra.Command, list []string) error {
		if check(cmd, list) != nil {
			var suggestion string
			if len(list) > 0 {
				suggestion = suggestCommand(cmd, list[0])
			}
			return usageError{fmt.Errorf("got %s; usage: %s%s", humanize.Count(len(list), "argument"), cmd.UseLine(), suggestion)}
		}
		return nil
	}
}

// withStaleFlag adds --stale to a read-only command.
func (a *app) withStaleFlag(c *cobra.Command) *cobra.Command {
	c.Flags().BoolVar(&a.stale, "stale", false, "read the node's local state, which needs no quorum but may be out of date")
	return c
}

// connect returns a client for the nodes in --addr. The caller must close it.
func (a *app) connect() (*client.Client, error) { return a.connectTo(a.addr) }

// withClient calls do with a client for the nodes in --addr, and closes the client afterwards.
func (a *app) withClient(do func(*client.Client) error) error {
	c, err := a.connect()
	if err != nil {
		return err
	}
	defer c.Close()

	return do(c)
}

func (a *app) connectTo(addresses string) (*client.Client, error) {
	token, err := a.token()
	if err != nil {
		return nil, err
	}

	tlsConfig, err := a.tlsConfig()
	if err != nil {
		return nil, err
	}

	c, err := client.New(client.Config{
		Addresses: client.SplitAddresses(addresses),
		Timeout:   a.timeout,
		Token:     token,
		Stale:     a.stale,
		TLS:       tlsConfig,
	})
	if err != nil {
		return nil, usageError{fmt.Errorf("--addr: %w", err)}
	}
	return c, nil
}

// interruptible returns a context that ends on SIGINT or SIGTERM, so a command can report its progress.
func interruptible(ctx context.Context) (context.Context, context.CancelFunc) {
	return signal.NotifyContext(ctx, syscall.SIGINT, syscall.SIGTERM)
}

// retryTimeout limits how long a command waits out a temporary state, such as an election. Tests shorten it.
var retryTimeout = 20 * time.Second

// retryTemporary retries an idempotent change after temporary failures, for at most retryTimeout.
func retryTemporary(ctx context.Context, change func() error) error {
	return client.Retry{For: retryTimeout}.Do(ctx, change)
}
