package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/cluster/gossip"
	"penstock/internal/spec"
	"penstock/internal/spec/review"
	"penstock/internal/tool/demo"
	"penstock/node"
	"penstock/node/config"
	"penstock/node/console"
	"penstock/node/storage"
)

// devReadyTimeout limits how long the READY line waits for emitters to get their owners.
const devReadyTimeout = 4500 * time.Millisecond

// sampleChannel is the channel that every development cluster has.
const sampleChannel = "demo"

type devOptions struct {
	files         []string
	discard       bool
	removeSources bool
	nodes         int
	data          string
	portBase      int
	demo          bool
	receiver      *demo.Receiver // nil without --demo
	allowedHosts  []string
}

// devCluster is what the nodes of a development cluster have in common.
type devCluster struct {
	devOptions
	configs []config.Config
	ports   *devPorts
	spec    *devSpec

	ready     chan node.Info // receives one value from each node
	announced chan struct{}  // closed once the READY line is written
}

func (a *app) devCommand() *cobra.Command {
	var o devOptions
	var logLevel string
	c := &cobra.Command{
		Use:   "dev [-f FILE]",
		Short: "Run a whole cluster in one process, for development",
		Long: `Run a real Raft cluster on loopback, with a sample channel named demo that writes files to DIR/out.
Each node uses four ports, starting at 7070, 7080, 7090 and so on. A READY line appears when you can send events.
The first node also serves the SQS API on port 7075.
Without --data, the cluster uses a temporary directory and deletes it on exit.

With -f, the channels in the file are applied before READY, and again whenever you save it. The command exits if the
file is invalid at startup. If you save a mistake later, it prints the error and keeps the last good spec.

Channels can use every secret that the file refers to, and ${file:billing.secret} is a file in the same directory.
Create one with "penstock secret new --write billing.secret".

Each attempt to push events is printed on standard error, up to 20 successes and 20 failures a second.

For tests, use "--nodes 1 --port-base 0 -o json". It picks free ports, and the first line of standard output is then a
JSON object with "url", "addresses" and "sqs". See docs/guides/testing.md.

With --demo, a sample shop sends a few events a second to the channels orders and shipments. One of its destinations
rejects refunds, so that you can try to find and fix a failure. The shop's receiver uses the port after the first node's.
The demo prints its instructions instead of the attempts.`,
		Args: args(cobra.NoArgs),
		RunE: func(cmd *cobra.Command, _ []string) error {
			a.bufferStderr("text")

			for _, name := range config.SettingVariables(a.environ) {
				a.notef("warning: $%s is ignored, because a development cluster has fixed settings; use `penstock server` to change them", name)
			}

			if o.nodes < 1 || o.nodes > 9 {
				return usageError{fmt.Errorf("--nodes %d: want 1 to 9", o.nodes)}
			}
			if o.portBase < 0 || o.portBase+devPortStride*o.nodes > 65535 {
				return usageError{fmt.Errorf("--port-base %d: leaves too few ports for %d nodes", o.portBase, o.nodes)}
			}

			if o.demo && len(o.files) > 0 {
				return usageError{errors.New("--demo brings its own channels, so it can't be combined with -f")}
			}

			logger, err := newLogger(a.stderr, "text", logLevel, new(slog.LevelVar))
			if err != nil {
				return err
			}
			captureLibraryLog(logger)
			relaxTimers()

			return a.dev(cmd.Context(), o, logger)
		},
	}

	c.SetFlagErrorFunc(devFlagError)
	a.variables.addFlags(c)

	f := c.Flags()
	f.StringArrayVarP(&o.files, "file", "f", nil, "YAML file of channels, or a directory of such files, to apply and watch; may be given several times")
	f.BoolVar(&o.discard, "discard", false, "drop the pending and dead deliveries of emitters that you remove from the file")
	f.BoolVar(&o.removeSources, "remove-sources", false, "remove the sources that you remove from the file; can drop a replication slot")
	f.IntVar(&o.nodes, "nodes", 3, "number of nodes")
	f.StringVar(&o.data, "data", "", "directory for the nodes' data and the delivered files")
	f.IntVar(&o.portBase, "port-base", 7070, "HTTP port of the first node; 0 picks free ports")
	f.StringSliceVar(&o.allowedHosts, "allowed-hosts", nil, "additional host names for the nodes, such as host.docker.internal (auth.allowed_hosts)")
	f.BoolVar(&o.demo, "demo", false, "add sample channels, traffic, and one failing destination")
	f.StringVar(&logLevel, "log-level", "warn", "debug | info | warn | error")
	return c
}

// devFlagError points from the flags that people expect of a server to the ones that dev has.
func devFlagError(cmd *cobra.Command, err error) error {
	unknown, ok := errors.AsType[*pflag.NotExistError](err)
	if !ok {
		return flagError(cmd, err)
	}

	switch name := unknown.GetSpecifiedName(); {
	case name == "set", name == "config", strings.HasPrefix(name, "secret"):
		err = fmt.Errorf("%w; a development cluster has fixed settings, and needs none for secrets: %s", err, devSecretAdvice)
	case slices.Contains([]string{"p", "port", "http", "host", "listen", "bind"}, name):
		err = fmt.Errorf("%w; use --port-base PORT, or 0 for free ports; dev listens only on 127.0.0.1, because it has no authentication", err)
	}
	return usageError{err}
}

// dev runs all nodes of a development cluster until one of them stops or a signal arrives.
func (a *app) dev(ctx context.Context, o devOptions, logger *slog.Logger) error {
	// Read the files first, because the emitters in a kept data directory need their secrets as soon as the nodes start.
	files := newDevSpec(a, o)
	if err := files.load(files.read()); err != nil {
		return err
	}

	// Closing the terminal must delete the temporary directory too. Under nohup, the signal stays ignored.
	if !signal.Ignored(syscall.SIGHUP) {
		var release context.CancelFunc
		ctx, release = signal.NotifyContext(ctx, syscall.SIGHUP)
		defer release()
	}

	if o.data == "" {
		dir, err := os.MkdirTemp("", "penstock-dev-")
		if err != nil {
			return err
		}
		defer os.RemoveAll(dir)
		o.data = dir
	}

	data, err := filepath.Abs(o.data)
	if err != nil {
		return err
	}
	o.data = data

	ctx, hurry, stop := untilSignalled(ctx)
	defer stop()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	ports, err := newDevPorts(o.portBase, o.nodes)
	if err != nil {
		return err
	}
	defer ports.release()

	var configs []config.Config
	for i := range o.nodes {
		cfg := devConfig(o, ports, i)
		if err := cfg.Validate(); err != nil {
			return err
		}

		// Check all versions before any node starts, because an added node would otherwise create its directory next to the
		// rejected ones.
		if err := storage.CheckVersion(cfg, storage.Host{}); err != nil {
			return err
		}
		configs = append(configs, cfg)
	}

	if err := createNodeDirs(o.data, configs); err != nil {
		return err
	}

	var consoleDemo console.Demo
	var attempted func(node.Attempt)
	if o.demo {
		o.receiver = new(demo.Receiver)
		consoleDemo = o.receiver
	} else {
		printer := &attemptPrinter{out: a.stderr}
		defer printer.endWindow()
		attempted = printer.print
	}

	cluster := &devCluster{
		devOptions: o,
		configs:    configs,
		ports:      ports,
		spec:       files,
		ready:      make(chan node.Info, o.nodes),
		announced:  make(chan struct{}),
	}

	// Scripts read the first line, so a stdout emitter with a backlog has to wait for READY.
	payloads := &gatedWriter{out: a.payloadOut(), open: cluster.announced, stopped: ctx.Done()}

	keys := [][]byte{gossip.NewKey()} // known only to this process
	errs := make(chan error, o.nodes+1)
	var running sync.WaitGroup

	// All nodes stop at once, so none may leave before the others have committed their last outcomes.
	var committing sync.WaitGroup
	committing.Add(len(configs))
	allCommitted := make(chan struct{})
	running.Go(func() {
		committing.Wait()
		close(allCommitted)
	})

	for _, cfg := range configs {
		running.Go(func() {
			committed := sync.OnceFunc(committing.Done)
			defer committed() // A node that fails never drains.

			err := node.Run(ctx, cfg, node.Options{
				Logger:     logger,
				LogBuffer:  a.logBuffer,
				GossipKeys: keys,
				OneDisk:    true,
				Stdout:     payloads,
				Host:       storage.Host{MemoryBytes: availableMemory() / int64(len(configs))},
				Network:    ports,
				Secrets:    files.secrets.store,
				Attempted:  attempted,
				Hurry:      hurry,
				Traces:     true,
				Demo:       consoleDemo,
				Ready:      func(i node.Info) { cluster.ready <- i },
				AwaitOthers: func(ctx context.Context) {
					committed()
					select {
					case <-allCommitted:
					case <-ctx.Done():
					}
				},
			})
			if err != nil {
				errs <- fmt.Errorf("node %s: %w", cfg.Node.ID, err)
			}

			// When one node stops, stop the others too.
			cancel()
		})
	}

	running.Go(func() {
		if err := a.runDevCluster(ctx, cluster); err != nil && ctx.Err() == nil {
			errs <- err
			cancel()
		}
	})

	running.Wait()
	close(errs)
	return joinDevErrors(errs)
}

// createNodeDirs creates the directories of all nodes before any can fail, so that they record the cluster's size. It rejects
// the data of a cluster with another size, which might never become ready.
func createNodeDirs(data string, configs []config.Config) error {
	kept, err := fs.Glob(os.DirFS(data), "n[1-9]")
	if err != nil {
		return err
	}
	if len(kept) > 0 {
		size := strings.TrimPrefix(slices.Max(kept), "n")
		if size != strconv.Itoa(len(configs)) {
			return usageError{fmt.Errorf("--data %s was created with --nodes %s; pass that again, or use another directory", data, size)}
		}
	}

	for _, cfg := range configs {
		if err := os.MkdirAll(cfg.Node.DataDir, 0o700); err != nil {
			return err
		}
	}
	return nil
}

// joinDevErrors turns the errors of all nodes into one. The channel must be closed.
func joinDevErrors(errs <-chan error) error {
	var all []error
	for err := range errs {
		// Several ports may be in use, but reporting the first is enough.
		if busy := new(node.InUseError); errors.As(err, &busy) {
			return fmt.Errorf("%w; choose others with --port-base PORT, or free ones with --port-base 0", err)
		}
		all = append(all, err)
	}
	return errors.Join(all...)
}

// devConfig returns the configuration of node i of a development cluster, counting from 0.
func devConfig(o devOptions, ports *devPorts, i int) config.Config {
	c := config.Default()
	c.Node.ID = "n" + strconv.Itoa(i+1)
	c.Node.DataDir = filepath.Join(o.data, c.Node.ID)
	c.Node.HTTP = ports.addr(i, httpPortOffset)
	c.Node.Raft = ports.addr(i, raftPortOffset)
	c.Node.Gossip = ports.addr(i, gossipPortOffset)
	c.Node.Debug = ports.addr(i, debugPortOffset)
	if i == 0 {
		c.Node.SQS = ports.addr(0, sqsPortOffset)
	}

	c.Cluster.Name = "dev"
	c.Auth.AllowedHosts = o.allowedHosts
	c.Backup.Warn = false

	// Keep segments small, because all nodes zero-fill theirs at the same time on the same disk.
	c.WAL.SegmentBytes = 16 << 20

	if o.nodes == 1 {
		c.WAL.Storage = config.StorageDisk
		return c
	}
	for n := range o.nodes {
		c.Cluster.Seeds = append(c.Cluster.Seeds, ports.addr(n, gossipPortOffset))
	}
	return c
}

// demoChannel returns the sample channel. All nodes write to the same directory, as on shared storage.
func demoChannel(data string) (spec.Channel, error) {
	c := spec.Channel{
		Name:      sampleChannel,
		Semantics: spec.AtLeastOnce,
		Order:     spec.OrderNone,
		Emitters: []spec.Emitter{{
			Name:  "out",
			Kind:  "file",
			Start: "earliest",
			Batch: spec.Batch{Events: 1000, Bytes: 1 << 20, Linger: spec.Duration(20e6)},
			File:  &spec.File{Directory: filepath.Join(data, "out")},
		}},
	}
	c.ApplyDefaults()
	return c, c.Validate()
}

// runDevCluster waits for all nodes, creates the channels and prints READY. It then runs the demo or watches the files
// until ctx ends.
func (a *app) runDevCluster(ctx context.Context, d *devCluster) error {
	for range d.configs {
		select {
		case <-d.ready:
		case <-ctx.Done():
		}
	}
	d.ports.release()
	if err := ctx.Err(); err != nil {
		return err
	}

	addresses := mapSlice(d.configs, func(c config.Config) string { return c.Node.HTTP })
	c, err := client.New(client.Config{Addresses: addresses})
	if err != nil {
		return err
	}
	defer c.Close()

	if err := a.createDevChannels(ctx, c, d); err != nil {
		return err
	}
	if err := a.announceDevCluster(ctx, d, addresses); err != nil {
		return err
	}
	close(d.announced)

	switch {
	case d.demo:
		return a.runDemo(ctx, c, d, addresses[0])
	case len(d.files) > 0:
		d.spec.watch(ctx, func() error { return d.spec.apply(ctx, c) })
	}
	return nil
}

// createDevChannels applies the files and the sample channel, and waits up to devReadyTimeout for their emitters' owners.
func (a *app) createDevChannels(ctx context.Context, c *client.Client, d *devCluster) error {
	if err := d.spec.apply(ctx, c); err != nil {
		return err
	}

	names := d.spec.names()
	if !slices.Contains(names, sampleChannel) {
		if err := createSampleChannel(ctx, c, d.data); err != nil {
			return fmt.Errorf("sample channel: %w", err)
		}
		names = append(names, sampleChannel)
	}

	deadline := time.Now().Add(devReadyTimeout)
	for _, name := range names {
		if err := awaitOwners(ctx, c, name, deadline); err != nil && ctx.Err() == nil {
			a.notef("%v; events are accepted now and will be delivered once it has one", err)
			break
		}
	}
	return ctx.Err()
}

func createSampleChannel(ctx context.Context, c *client.Client, data string) error {
	ch, err := demoChannel(data)
	if err != nil {
		return err
	}

	err = putSample(ctx, c, ch.Name, ch.Canonical())

	// A kept data directory may have the user's own channel of this name, whose events and sources must stay.
	p, responded := client.AsProblem(err)
	if errors.Is(err, errHasSources) || (responded && p.Kind() == apitype.KindHasDeliveries) {
		return nil
	}
	return err
}

var errHasSources = errors.New("a channel of this name has sources, which the sample would remove; use another data directory")

// putSample applies a built-in channel, unless that would remove a source.
func putSample(ctx context.Context, c *client.Client, name string, declared json.RawMessage) error {
	return retryTemporary(ctx, func() error {
		preview, err := c.PreviewChannel(ctx, name, declared, client.PutOptions{})
		if err != nil {
			return err
		}
		if len(review.RemovedSources(preview)) > 0 {
			return errHasSources
		}

		_, err = c.PutChannel(ctx, name, declared, client.PutOptions{})
		return err
	})
}

// announceDevCluster prints the READY line, or its JSON form.
func (a *app) announceDevCluster(ctx context.Context, d *devCluster, addresses []string) error {
	out := filepath.Join(d.data, "out")
	url := "http://" + addresses[0]
	sqsURL := "http://" + d.configs[0].Node.SQS

	if a.output == "json" {
		line, err := json.Marshal(map[string]any{
			"ready":     true,
			"url":       url,
			"addresses": addresses,
			"channel":   sampleChannel,
			"data":      d.data,
			"out":       out,
			"console":   url + "/console",
			"sqs":       sqsURL,
		})
		if err != nil {
			return err
		}
		return writeLine(ctx, a.stdout, string(line))
	}

	line := fmt.Sprintf("READY %s channel=%s out=%s", strings.Join(addresses, ","), sampleChannel, out)
	if err := writeLine(ctx, a.stdout, line); err != nil {
		return err
	}

	a.notef("console: %s/console", url)
	for _, hint := range devHints(channelsOf(d.spec.declared), addresses[0], sqsURL) {
		a.notef("%s", hint)
	}
	return nil
}

// devHints suggests what to try first. channels are those of the user's files, if there are any.
func devHints(channels []spec.Channel, address, sqsURL string) []string {
	sqsCommand := "create-queue --queue-name jobs"
	for _, c := range channels {
		if queues := c.Queues(); len(queues) > 0 {
			sqsCommand = "get-queue-url --queue-name " + queues[0].Name
			break
		}
	}

	first := spec.Channel{Name: sampleChannel}
	if len(channels) > 0 {
		first = channels[0]
	}

	hints := []string{
		fmt.Sprintf("queues: aws --endpoint-url %s --region us-east-1 --no-sign-request sqs %s", sqsURL, sqsCommand),
		fmt.Sprintf(`try: echo '{"hello":"world"}' | penstock send %s --addr %s; penstock ledger --addr %[2]s`, first.Name, address),
	}

	// The suggested event is unlikely to match a filter, and the user would then wait for an attempt that never comes.
	for _, e := range first.Emitters {
		if e.Filter != "" {
			filter := strings.ReplaceAll(strings.TrimSpace(e.Filter), "\n", "\n    ")
			hints = append(hints, fmt.Sprintf("  to reach %s, send an event that matches its filter: %s", e.Name, filter))
		}
	}
	return hints
}

// runDemo creates the sample shop's channels and sends its events until ctx is done.
func (a *app) runDemo(ctx context.Context, c *client.Client, d *devCluster, address string) error {
	shop, err := demo.Listen(d.ports.addr(0, demoPortOffset), d.receiver)
	if err != nil {
		return fmt.Errorf("%w; choose other ports with --port-base PORT", err)
	}
	defer shop.Close()

	for name, declared := range shop.Channels() {
		if err := putSample(ctx, c, name, declared); err != nil {
			return fmt.Errorf("sample channel %s: %w", name, err)
		}
	}

	a.notef("%s", shop.Guide())
	if address != a.defaultAddr() {
		a.notef("  before these, run:     export PENSTOCK_ADDR=%s", address)
	}

	shop.Run(ctx, c, func(err error) { a.notef("demo: %v", err) })
	return nil
}

// awaitOwners waits until each emitter has an owner, or until the deadline.
func awaitOwners(ctx context.Context, c *client.Client, channel string, deadline time.Time) error {
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()

	for {
		l, err := c.Ledger(ctx, channel)
		if err == nil && !slices.ContainsFunc(l.Emitters, func(e apitype.LedgerRow) bool { return e.Owner == "" }) {
			return nil
		}

		select {
		case <-ctx.Done():
			return fmt.Errorf("an emitter of channel %s has no owner yet", channel)
		case <-time.After(50 * time.Millisecond):
		}
	}
}
