package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/cluster/gossip"
	"penstock/internal/spec"
	"penstock/internal/tool/demo"
	"penstock/node"
	"penstock/node/config"
	"penstock/node/console"
	"penstock/node/storage"
)

// devReadyTimeout limits how long the READY line waits for emitters to get their owners.
const devReadyTimeout = 4500 * time.Millisecond

// devPortStride is the distance between the ports of two nodes.
const devPortStride = 10

// demoPortOffset is the port of the demo's receiver, relative to --port-base.
const demoPortOffset = 4

// sqsPortOffset is the SQS port, relative to --port-base. Only the first node listens on it.
const sqsPortOffset = 5

type devOptions struct {
	nodes        int
	data         string
	portBase     int
	demo         bool
	receiver     *demo.Receiver // nil without --demo
	allowedHosts []string
}

func (a *app) devCommand() *cobra.Command {
	var o devOptions
	var logLevel string
	c := &cobra.Command{
		Use:   "dev",
		Short: "Run a whole cluster in one process, for development",
		Long: `Run a real Raft cluster on loopback, with a sample channel named demo that writes files to DIR/out.
Each node uses four ports, starting at 7070, 7080, 7090 and so on. A READY line appears when you can send events.
The first node also serves the SQS API on port 7075.
Without --data, the cluster uses a temporary directory and deletes it on exit.

With --demo, a sample shop sends a few events a second to the channels orders and shipments. One of its destinations
rejects refunds, so that you can try to find and fix a failure. The shop's receiver uses the port after the first node's.`,
		Args: args(cobra.NoArgs),
		RunE: func(cmd *cobra.Command, _ []string) error {
			a.bufferStderr("text")

			for _, name := range config.SettingVariables(a.environ) {
				a.notef("warning: $%s is ignored, because a development cluster has fixed settings; use `penstock server` to change them", name)
			}

			if o.nodes < 1 || o.nodes > 9 {
				return usageError{fmt.Errorf("--nodes %d: want 1 to 9", o.nodes)}
			}
			if o.portBase < 1 || o.portBase+devPortStride*o.nodes > 65535 {
				return usageError{fmt.Errorf("--port-base %d: leaves too few ports for %d nodes", o.portBase, o.nodes)}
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

	f := c.Flags()
	f.IntVar(&o.nodes, "nodes", 3, "number of nodes")
	f.StringVar(&o.data, "data", "", "directory for the nodes' data and the delivered files")
	f.IntVar(&o.portBase, "port-base", 7070, "HTTP port of the first node")
	f.StringSliceVar(&o.allowedHosts, "allowed-hosts", nil, "additional host names for the nodes, such as host.docker.internal (auth.allowed_hosts)")
	f.BoolVar(&o.demo, "demo", false, "add sample channels, traffic, and one failing destination")
	f.StringVar(&logLevel, "log-level", "warn", "debug | info | warn | error")
	return c
}

// dev runs all nodes of a development cluster until one of them stops or a signal arrives.
func (a *app) dev(ctx context.Context, o devOptions, logger *slog.Logger) error {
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

	readyBy := time.Now().Add(devReadyTimeout)
	ctx, hurry, stop := untilSignalled(ctx)
	defer stop()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	var configs []config.Config
	for i := range o.nodes {
		cfg := devConfig(o, i)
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

	var consoleDemo console.Demo
	if o.demo {
		o.receiver = new(demo.Receiver)
		consoleDemo = o.receiver
	}

	keys := [][]byte{gossip.NewKey()} // known only to this process
	ready := make(chan node.Info, o.nodes)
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
				Stdout:     a.payloadOut(),
				Hurry:      hurry,
				Traces:     true,
				Demo:       consoleDemo,
				Ready:      func(i node.Info) { ready <- i },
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
		if err := a.announceDevCluster(ctx, o, configs, ready, readyBy); err != nil && ctx.Err() == nil {
			errs <- err
			cancel()
		}
	})

	running.Wait()
	close(errs)
	return joinDevErrors(errs)
}

// joinDevErrors turns the errors of all nodes into one. The channel must be closed.
func joinDevErrors(errs <-chan error) error {
	var all []error
	for err := range errs {
		// Several ports may be in use, but reporting the first is enough.
		if busy := new(node.InUseError); errors.As(err, &busy) {
			return fmt.Errorf("%w; choose others with --port-base PORT", err)
		}
		all = append(all, err)
	}
	return errors.Join(all...)
}

// devConfig returns the configuration of node i of a development cluster, counting from 0.
func devConfig(o devOptions, i int) config.Config {
	addr := func(node, port int) string {
		return net.JoinHostPort("127.0.0.1", strconv.Itoa(o.portBase+devPortStride*node+port))
	}

	c := config.Default()
	c.Node.ID = "n" + strconv.Itoa(i+1)
	c.Node.DataDir = filepath.Join(o.data, c.Node.ID)
	c.Node.HTTP = addr(i, 0)
	c.Node.Raft = addr(i, 1)
	c.Node.Gossip = addr(i, 2)
	c.Node.Debug = addr(i, 3)
	if i == 0 {
		c.Node.SQS = addr(0, sqsPortOffset)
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
		c.Cluster.Seeds = append(c.Cluster.Seeds, addr(n, 2))
	}
	return c
}

// demoChannel returns the sample channel. All nodes write to the same directory, as on shared storage.
func demoChannel(data string) (spec.Channel, error) {
	c := spec.Channel{
		Name:      "demo",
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

// announceDevCluster waits for all nodes and creates the sample channel. It prints READY when the channel's emitters
// have owners, or at readyBy. Then it runs the demo, if there is one.
func (a *app) announceDevCluster(ctx context.Context, o devOptions, configs []config.Config, ready <-chan node.Info, readyBy time.Time) error {
	for range configs {
		select {
		case <-ready:
		case <-ctx.Done():
			return ctx.Err()
		}
	}

	var addresses []string
	for _, c := range configs {
		addresses = append(addresses, c.Node.HTTP)
	}

	ch, err := demoChannel(o.data)
	if err != nil {
		return fmt.Errorf("sample channel: %w", err)
	}

	c, err := client.New(client.Config{Addresses: addresses})
	if err != nil {
		return err
	}
	defer c.Close()

	err = retryTemporary(ctx, func() error {
		_, err := c.PutChannel(ctx, ch.Name, ch.Canonical(), client.PutOptions{})
		return err
	})
	if err != nil {
		return fmt.Errorf("sample channel: %w", err)
	}

	if err := awaitOwners(ctx, c, ch.Name, readyBy); err != nil {
		a.notef("%v; events are accepted now and will be delivered once it has one", err)
	}

	out := filepath.Join(o.data, "out")
	consoleURL := "http://" + addresses[0] + "/console"
	if a.output == "json" {
		err = json.NewEncoder(a.stdout).Encode(map[string]any{
			"ready":     true,
			"addresses": addresses,
			"channel":   ch.Name,
			"data":      o.data,
			"out":       out,
			"console":   consoleURL,
			"sqs":       "http://" + configs[0].Node.SQS,
		})
	} else {
		fmt.Fprintf(a.stdout, "READY %s channel=%s out=%s\n", strings.Join(addresses, ","), ch.Name, out)
		a.notef("console: %s", consoleURL)
		a.notef("queues: aws --endpoint-url http://%s --region us-east-1 --no-sign-request sqs create-queue --queue-name jobs", configs[0].Node.SQS)
		a.notef("try: echo '{\"hello\":\"world\"}' | penstock send demo --addr %s; penstock ledger --addr %s; press Ctrl-C to stop", addresses[0], addresses[0])
	}

	if err != nil || !o.demo {
		return err
	}
	return a.runDemo(ctx, c, o, addresses[0])
}

// runDemo creates the sample shop's channels and sends its events until ctx is done.
func (a *app) runDemo(ctx context.Context, c *client.Client, o devOptions, address string) error {
	shop, err := demo.Listen(net.JoinHostPort("127.0.0.1", strconv.Itoa(o.portBase+demoPortOffset)), o.receiver)
	if err != nil {
		return fmt.Errorf("%w; choose other ports with --port-base PORT", err)
	}
	defer shop.Close()

	for name, declared := range shop.Channels() {
		err := retryTemporary(ctx, func() error {
			_, err := c.PutChannel(ctx, name, declared, client.PutOptions{})
			return err
		})
		if err != nil {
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
