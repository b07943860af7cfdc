package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"time"

	"penstock/cluster/datadir"
	"penstock/emit/target"
	"penstock/internal/humanize"
	"penstock/internal/logbuffer"
	"penstock/internal/pluginhost"
	"penstock/internal/secret"
	"penstock/internal/vnet"
	"penstock/node/api/listen"
	"penstock/node/config"
	"penstock/node/console"
	"penstock/node/dispatch/owner"
	"penstock/node/dispatch/routing"
	"penstock/node/storage"
	"penstock/node/storage/backup/chain"
	"penstock/node/storage/retention"
	"penstock/node/telemetry"
)

// Options connects a node to its process.
type Options struct {
	Logger *slog.Logger
	// LogBuffer, if set, is the queue that Logger writes to. The node flushes it before a fatal exit.
	LogBuffer *logbuffer.Writer
	// Stdout is where stdout emitters write.
	Stdout io.Writer

	// Ready is called once, when the node is ready for the first time.
	Ready func(Info)
	// Standby is called once if the node has caught up with a bucket whose log another process holds.
	Standby func()

	// Reload, if set, delivers new configurations for the running node.
	Reload <-chan config.Config
	// Level, if set, controls Logger's level, so that a reload can change it.
	Level *slog.LevelVar
	// Closing Hurry shortens a drain: uploads are aborted immediately, and the rest within hurryTimeout.
	Hurry <-chan struct{}
	// AwaitOthers, if set, is called during a drain, after this node has committed its outcomes and while it still votes.
	// Nodes that stop together can wait there, so that the slowest one has a quorum. It must return once ctx ends.
	AwaitOthers func(ctx context.Context)

	// Version is the program's version, which is shown to the other nodes.
	Version string
	// Traces lets the OTEL_* variables of the process turn tracing on.
	Traces bool

	// GossipKeys overrides cluster.gossip_keys, for a cluster in one process with temporary keys.
	GossipKeys [][]byte
	// OneDisk means that all nodes of the cluster share a disk, as in "penstock dev". No configuration sets it.
	OneDisk bool
	// Demo gives the console a button for the destination of "penstock dev --demo". No configuration sets it.
	Demo console.Demo
	// Secrets, if set, replaces the store that emitters.secret_dirs and emitters.secret_env describe. Don't combine it with
	// Reload, which would overwrite its policy.
	Secrets *secret.Store
	// Attempted, if set, is called after each attempt to push events. Calls are concurrent, and delivery waits for them.
	Attempted func(Attempt)
	// Fatal must end the process after a fault that makes further responses unsafe (I11). Default os.Exit.
	Fatal func(code int, err error)

	// The simulator replaces the machine with these. Their zero values are the real machine.
	Host    storage.Host
	Network vnet.Network
	Plugins pluginhost.StandIn
	// OmitProcessMetrics leaves out the metrics of the real process, which would make two runs of the simulator differ.
	OmitProcessMetrics bool

	Sizes Sizes

	// interceptDispatch lets a test replace what the emitters and the filters depend on, to inject faults.
	interceptDispatch func(*Node, *owner.Deps, *routing.Deps)
}

// Sizes replaces the sizes at which a node cuts its work into pieces. Tests and the simulator make them small, so that
// ordinary runs cross these boundaries. No configuration sets them, and a zero field keeps the real size.
type Sizes struct {
	Backup         chain.Sizes
	Carry          retention.CarrySizes
	MovePageEvents int
}

// Attempt describes a finished attempt to push events.
type Attempt struct {
	target.Attempt
	Channel, Emitter   string
	EventID, EventType string // of the first event
}

// Info describes a ready node.
type Info struct {
	NodeID string
	HTTP   string
	SQS    string // "" if that port is off
	// Progress returns an error if this node itself is stuck. A supervisor may then restart it.
	Progress func(context.Context) error
}

// Run runs a node until ctx ends and then drains it. It returns nil after a clean stop. See ExitCode.
func Run(ctx context.Context, cfg config.Config, opts Options) error {
	opts = opts.withDefaults(cfg)
	n, err := open(ctx, cfg, opts)
	if errors.Is(err, storage.ErrStoppedEarly) {
		opts.Logger.Info("standby stopped", "detail", err)
		return nil
	}
	if err != nil {
		return err
	}

	defer n.spans.Close()
	return n.run(ctx)
}

func (o Options) withDefaults(cfg config.Config) Options {
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	o.Logger = o.Logger.With("node", cfg.Node.ID)

	o.Network = cmp.Or(o.Network, vnet.OS)
	if o.Stdout == nil {
		o.Stdout = os.Stdout
	}
	if o.Ready == nil {
		o.Ready = func(Info) {}
	}
	if o.Standby == nil {
		o.Standby = func() {}
	}
	if o.Fatal == nil {
		o.Fatal = ExitProcess(o.Logger, o.LogBuffer)
	}
	return o
}

// run opens the other ports for clients, and serves them all.
func (n *Node) run(ctx context.Context) error {
	stopDebug, err := n.startDebug()
	if err != nil {
		return errors.Join(err, n.close())
	}
	defer stopDebug()

	var sqs net.Listener
	if addr := n.cfg.Node.SQS; addr != "" {
		if sqs, err = n.opts.Network.Listen(net.ListenConfig{}, addr); err != nil {
			return errors.Join(listenError("node.sqs", addr, err), n.close())
		}
	}

	return n.serve(ctx, sqs)
}

// serve serves until ctx ends, a listener fails or the node is removed. It then drains the node. sqs may be nil.
func (n *Node) serve(ctx context.Context, sqs net.Listener) error {
	servers := []*http.Server{n.port.server}
	served := make(chan error, 1) // of the SQS port
	limited := n.port.listener
	info := Info{NodeID: n.cfg.Node.ID, HTTP: limited.Addr().String()}

	n.descriptors = listen.NewDescriptors()
	n.listeners = []*listen.Listener{limited}
	n.registry.MustRegister(limited.Metrics()...)

	if sqs != nil {
		servers = append(servers, n.serveSQS(sqs, served))
		info.SQS = sqs.Addr().String()
		n.log.Info("serving queues", "sqs", info.SQS)
	}

	n.fitConnections()
	n.port.setHandler(n.withConsole(n.api, n.cookieSecrets))

	// The loops outlive ctx, because the drain first finishes the accepted requests, some of which wait for an emitter.
	background, stop := context.WithCancel(context.Background())
	defer stop()
	done := n.startLoops(background)
	go n.announce(background, info)
	attrs := []any{"http", info.HTTP, "delivery_memory", humanize.Bytes(uint64(n.storage.Memory.Delivery))}
	n.log.Info("node started", append(attrs, n.origin()...)...)

	select {
	case <-ctx.Done():
		n.delayDrain()
	case <-n.port.stopped:
		return errors.Join(fmt.Errorf("serve HTTP: %w", n.port.err), n.drain(servers, stop, done))
	case err := <-served:
		return errors.Join(fmt.Errorf("serve HTTP: %w", err), n.drain(servers, stop, done))
	case err := <-n.removed:
		n.log.Warn("this node was removed; draining and stopping", "error", err)
		n.wasRemoved = true
		if err := n.drain(servers, stop, done); err != nil {
			n.log.Warn("cannot drain the removed node", "error", err)
		}
		return datadir.ExitDuring(datadir.ExitRemoved, "run", err)
	}
	return n.drain(servers, stop, done)
}

// origin returns log attributes that say whether the directory is new, or else whether the previous stop was unclean.
func (n *Node) origin() []any {
	if n.storage.Fresh {
		return []any{"fresh", true}
	}
	return []any{"unclean", !n.storage.CleanStart}
}

// server returns an HTTP server for a client-facing port. See listen.Handler for clientName.
func (n *Node) server(handler http.Handler, clientName func(*http.Request) string, longest time.Duration) *http.Server {
	return &http.Server{
		Handler:           listen.Handler(listen.LimitAge(handler, time.Duration(n.cfg.Limits.ConnectionAge)), clientName),
		ConnContext:       listen.ConnContext,
		ReadHeaderTimeout: time.Duration(n.cfg.Limits.Header),
		// Request bodies have shorter deadlines. These two catch clients that do not read the response.
		ReadTimeout:    longest,
		WriteTimeout:   longest,
		IdleTimeout:    time.Duration(n.cfg.Limits.Idle),
		MaxHeaderBytes: int(n.cfg.Limits.HeaderBytes),
		ErrorLog:       slog.NewLogLogger(n.log.Handler(), slog.LevelDebug),
		// Otherwise net/http responds to "OPTIONS *" itself, outside all limits.
		DisableGeneralOptionsHandler: true,
	}
}

// announce calls Options.Ready when the node first becomes ready.
func (n *Node) announce(ctx context.Context, info Info) {
	tick := time.NewTicker(readyPoll)
	defer tick.Stop()

	// Webhooks stop waiting for a node that takes longer, which may be able to forward them although it is not ready.
	impatient := time.AfterFunc(startHold, func() { n.port.starting.Store(false) })
	defer impatient.Stop()

	for {
		if n.ready() == nil {
			n.port.starting.Store(false)
			n.log.Info("node ready", "http", info.HTTP)
			info.Progress = n.liveness()
			n.opts.Ready(info)
			return
		}

		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// liveness returns the check for Info.Progress.
func (n *Node) liveness() func(context.Context) error {
	state := telemetry.NewLiveness(n.cluster.Status)
	return func(ctx context.Context) error { return errors.Join(state.Check(ctx), n.filters.Check()) }
}

// clientName returns the name of the request's actor, or "" if the request is not authenticated.
func (n *Node) clientName(r *http.Request) string {
	if !n.access.Enabled() {
		return ""
	}
	if actor := n.access.Recognize(r); actor.Known() {
		return actor.Name
	}
	return ""
}
