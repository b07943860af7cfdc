package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"penstock/emit/stdout"
	"penstock/internal/chaos"
	"penstock/node"
	"penstock/node/config"
	"penstock/node/storage"
)

// serverFlags lists the settings that have their own flag. All others use --set KEY=VALUE.
var serverFlags = []struct{ flag, key, usage string }{
	{"id", "node.id", "id of the node, unique in the cluster"},
	{"data-dir", "node.data_dir", "directory for the node's state"},
	{"http", "node.http", "listen address for the HTTP API"},
	{"raft", "node.raft", "listen address for Raft"},
	{"gossip", "node.gossip", "listen address for gossip"},
	{"advertise", "node.advertise", "Raft address that other nodes dial"},
	{"seeds", "cluster.seeds", "gossip addresses of the first nodes, comma-separated"},
}

func (a *app) serverCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "server --config FILE",
		Short: "Run one node",
		Long: `Run one node. Flags override PENSTOCK_SECTION_KEY variables, which override the file.
Run "penstock config example" to see all settings.

SIGTERM or SIGINT drains the node: it finishes accepted requests, commits pending results and transfers its
leadership. A second signal shortens the drain. SIGHUP reloads the configuration and logs the changes.`,
		Args: args(cobra.NoArgs),
	}
	settings := addSettingFlags(c, a.getenv("PENSTOCK_CONFIG"))

	c.RunE = func(cmd *cobra.Command, _ []string) error {
		overrides, err := settings.overrides()
		if err != nil {
			return err
		}
		return a.serve(cmd.Context(), settings.file, overrides)
	}
	return c
}

// settingFlags are the flags that configure a node.
type settingFlags struct {
	cmd  *cobra.Command
	file string
	set  []string
}

func addSettingFlags(c *cobra.Command, defaultFile string) *settingFlags {
	s := addOverrideFlags(c)
	c.Flags().StringVar(&s.file, "config", defaultFile, "YAML file (or $PENSTOCK_CONFIG)")
	return s
}

// addConfigFlags is addSettingFlags for a command that reads only the backup bucket, and so needs no node's identity.
func addConfigFlags(c *cobra.Command, defaultFile string) *settingFlags {
	s := &settingFlags{cmd: c}
	c.Flags().StringVar(&s.file, "config", defaultFile, "configuration file of a node (or $PENSTOCK_CONFIG)")
	c.Flags().StringArrayVar(&s.set, "set", nil, "override a setting, as `KEY=VALUE`")
	return s
}

// addOverrideFlags adds the flags that override settings in the file, but not --config itself.
func addOverrideFlags(c *cobra.Command) *settingFlags {
	s := &settingFlags{cmd: c}

	f := c.Flags()
	f.String("log-format", "json", "json | text (log.format)")
	f.String("log-level", "info", "debug | info | warn | error (log.level)")
	f.StringArrayVar(&s.set, "set", nil, "override any setting, for example --set drain=10s")
	for _, s := range serverFlags {
		f.String(s.flag, "", s.usage+" ("+s.key+")")
	}
	return s
}

// overrides returns the settings from the command line, by key.
func (s *settingFlags) overrides() (map[string]string, error) {
	overrides := map[string]string{}
	take := func(flag, key string) {
		if f := s.cmd.Flags().Lookup(flag); f != nil && f.Changed {
			overrides[key] = f.Value.String()
		}
	}

	for _, f := range serverFlags {
		take(f.flag, f.key)
	}
	for i, kv := range s.set {
		k, v, ok := strings.Cut(kv, "=")
		if !ok {
			// The argument is left out, because it may hold a password.
			return nil, usageError{fmt.Errorf("--set number %d: want KEY=VALUE", i+1)}
		}
		overrides[k] = v
	}
	take("log-format", "log.format")
	take("log-level", "log.level")
	return overrides, nil
}

// load reads the node's configuration from its file, the environment and the flags, for a command that starts no node.
func (s *settingFlags) load(environ []string) (config.Config, error) {
	overrides, err := s.overrides()
	if err != nil {
		return config.Config{}, err
	}
	return config.LoadOffline(s.file, environ, overrides)
}

// serve runs a node until it fails or a signal stops it.
func (a *app) serve(ctx context.Context, file string, overrides map[string]string) error {
	// An invalid configuration is reported through the buffer too, so that the process exits and can be restarted.
	cfg, err := config.Load(file, a.environ, overrides)
	a.bufferStderr(cfg.Log.Format)
	if err != nil {
		return err
	}

	var level slog.LevelVar
	logger, err := newLogger(a.stderr, cfg.Log.Format, cfg.Log.Level, &level)
	if err != nil {
		return err
	}
	captureLibraryLog(logger)
	relaxTimers()
	logConfigWarnings(logger, cfg)

	settings, err := chaos.FromEnv(a.getenv)
	if err != nil {
		return usageError{err}
	}
	defer chaos.Start(settings, logger, a.logBuffer.Flush)()

	payloads, err := stdout.OfProcess(a.payloadOut())
	if err != nil {
		return err
	}

	ctx, hurry, stop := untilSignalled(ctx)
	defer stop()
	manager := &notifier{socket: a.getenv("NOTIFY_SOCKET"), log: logger}
	defer context.AfterFunc(ctx, manager.stopping)()

	// The watchdog outlives ctx so that it also covers the drain. A standby has a watchdog of its own, which stops when the
	// node becomes ready.
	watchdogCtx, stopWatchdog := context.WithCancel(context.WithoutCancel(ctx))
	defer stopWatchdog()
	standbyCtx, stopStandby := context.WithCancel(watchdogCtx)
	defer stopStandby()

	started := func(ctx context.Context, progress func(context.Context) error) {
		manager.ready()
		if interval := watchdogInterval(a.getenv); interval > 0 {
			go manager.watchdog(ctx, interval, progress)
		}
	}

	err = node.Run(ctx, cfg, node.Options{
		Logger:    logger,
		LogBuffer: a.logBuffer,
		Level:     &level,
		Stdout:    payloads,
		Hurry:     hurry,
		Version:   version,
		Traces:    true,
		Host:      storage.Host{MemoryBytes: availableMemory()},
		Standby:   func() { started(standbyCtx, func(context.Context) error { return nil }) },
		Ready: func(info node.Info) {
			stopStandby()
			started(watchdogCtx, info.Progress)
		},
		Reload: reloadOnSIGHUP(ctx, manager, logger, func() (config.Config, error) { return config.Reload(file, a.environ, overrides) }),
	})
	return withPortHint(err)
}

// withPortHint adds the flag for choosing another port to an "address in use" error.
func withPortHint(err error) error {
	var busy *node.InUseError
	if !errors.As(err, &busy) {
		return err
	}

	flag := "--set " + busy.Key + "=HOST:PORT"
	for _, f := range serverFlags {
		if f.key == busy.Key {
			flag = "--" + f.flag + " HOST:PORT"
		}
	}
	return fmt.Errorf("%w; choose another with %s", err, flag)
}

func logConfigWarnings(logger *slog.Logger, cfg config.Config) {
	for _, w := range cfg.Warnings() {
		logger.Warn("configuration", "warning", w)
	}
}

// reloadOnSIGHUP loads the configuration on each SIGHUP until ctx ends. An invalid one is logged and ignored.
func reloadOnSIGHUP(ctx context.Context, manager *notifier, logger *slog.Logger, load func() (config.Config, error)) <-chan config.Config {
	out := make(chan config.Config)
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGHUP)

	go func() {
		defer signal.Stop(signals)
		for {
			select {
			case <-signals:
			case <-ctx.Done():
				return
			}

			manager.reloading()
			cfg, err := load()
			if err != nil {
				logger.Error("configuration not reloaded: nothing was changed", "error", err)
				manager.reloaded()
				continue
			}
			logConfigWarnings(logger, cfg)

			select {
			case out <- cfg:
			case <-ctx.Done():
				return
			}
			manager.reloaded()
		}
	}()
	return out
}

// untilSignalled returns a context that is cancelled by the first SIGTERM or SIGINT, and a channel that is closed by the
// second. Calling stop releases the signal handler.
func untilSignalled(parent context.Context) (ctx context.Context, hurry <-chan struct{}, stop func()) {
	ctx, cancel := context.WithCancel(parent)
	hurried := make(chan struct{})
	signals := make(chan os.Signal, 4)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGINT)

	done := make(chan struct{})
	go func() {
		for n := 0; ; n++ {
			select {
			case <-signals:
			case <-done:
				return
			}

			switch n {
			case 0:
				cancel()
			case 1:
				close(hurried)
			}
		}
	}()

	return ctx, hurried, func() {
		signal.Stop(signals)
		close(done)
		cancel()
	}
}

// newLogger creates the logger of the process. Its level can be changed later through l.
func newLogger(w io.Writer, format, level string, l *slog.LevelVar) (*slog.Logger, error) {
	if err := l.UnmarshalText([]byte(level)); err != nil {
		return nil, usageError{fmt.Errorf("--log-level %q: want debug, info, warn or error", level)}
	}
	if format != "json" && format != "text" {
		return nil, usageError{errors.New("--log-format: want json or text")}
	}
	return slog.New(logHandler(w, format, l)), nil
}
