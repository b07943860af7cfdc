package pluginhost

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	goplugin "github.com/hashicorp/go-plugin"
	"github.com/hashicorp/go-plugin/runner"
	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"

	"penstock/internal/spec"
	"penstock/internal/untrusted"
	"penstock/plugin"
	"penstock/plugin/pluginv1"
)

const (
	// startTimeout is the time for the handshake.
	startTimeout = 30 * time.Second
	// stopTimeout is the time between the request to stop and SIGKILL.
	stopTimeout = 2 * time.Second
)

var errStopped = errors.New("the node stopped it")

// ErrStopIgnored is the cause when Close had to kill the process.
var ErrStopIgnored = fmt.Errorf("it did not exit within %v of the request to stop", stopTimeout)

// Conn is the connection to a plugin. *grpc.ClientConn implements it.
type Conn interface {
	Invoke(ctx context.Context, method string, request, response any, opts ...grpc.CallOption) error
	GetState() connectivity.State
}

// StandIn starts a plugin inside the node's own process, for the simulator. The plugin's calls must fail once the
// context life is cancelled, and it calls exit where a real process would exit.
type StandIn func(life context.Context, exit context.CancelCauseFunc) Conn

// Process is one running plugin. It is the connection for the clients of package pluginv1, and is safe for
// concurrent use.
type Process struct {
	// Instance has the resolved configuration, for Open, Check and Cleanup. It contains secrets.
	Instance *plugin.Instance

	spec    spec.Plugin
	secrets *untrusted.Scrubber
	client  *goplugin.Client // nil for a stand-in
	conn    Conn
	pid     int
	socket  string // set by the handshake

	// secretValues are those that the process was started with. renewed is set if it is stopped in order to get others.
	secretValues secretValues
	renewed      atomic.Pointer[secretValues]

	life context.Context // cancelling it kills the process, and its cause says why
	end  context.CancelCauseFunc
	done chan struct{}

	resident atomic.Int64
	gauges   atomic.Pointer[map[string]float64]
}

// Start starts a process without supervising it. ctx bounds only the start. The caller must call Close or Kill.
func (h *Host) Start(ctx context.Context, g spec.Plugin, id *plugin.Instance) (*Process, error) {
	return h.start(ctx, g, id, h.cfg.Secrets)
}

func (h *Host) start(ctx context.Context, g spec.Plugin, id *plugin.Instance, secrets Secrets) (_ *Process, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("start plugin %s: %w", g.Name, err)
		}
	}()

	if err := ctx.Err(); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, startTimeout, fmt.Errorf("no handshake within %v", startTimeout))
	defer cancel()

	p := &Process{spec: g, done: make(chan struct{}), secretValues: secretValues{}}
	if p.Instance, p.secrets, err = configure(ctx, g, id, recorder{secrets, p.secretValues}); err != nil {
		return nil, err
	}

	if h.cfg.StandIn != nil {
		p.life, p.end = context.WithCancelCause(context.Background())
		p.conn = h.cfg.StandIn(p.life, p.end)
		go p.watch()
		return p, nil
	}

	path, err := h.find(g.Name)
	if err != nil {
		return nil, err
	}
	dir, err := privateDir(h.cfg.Dir)
	if err != nil {
		return nil, err
	}

	p.life, p.end = context.WithCancelCause(context.Background())
	defer context.AfterFunc(ctx, func() { p.end(context.Cause(ctx)) })()

	log := h.cfg.Logger.With("channel", id.Channel, roleName(id), id.Name, "plugin", g.Name)
	if err := p.connect(newChild(p, path, h.environment(), newOutput(p, log)), dir); err != nil {
		return nil, err
	}

	go p.watch()
	return p, nil
}

func privateDir(dir string) (string, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}
	if err := os.Chmod(dir, 0o700); err != nil {
		return "", err
	}
	return filepath.Abs(dir)
}

// connect starts the child and makes the handshake.
func (p *Process) connect(c *child, dir string) error {
	p.client = goplugin.NewClient(&goplugin.ClientConfig{
		HandshakeConfig: goplugin.HandshakeConfig{
			ProtocolVersion:  pluginv1.ProtocolVersion,
			MagicCookieKey:   pluginv1.CookieKey,
			MagicCookieValue: pluginv1.CookieValue,
		},
		Plugins:          goplugin.PluginSet{},
		AllowedProtocols: []goplugin.Protocol{goplugin.ProtocolGRPC},
		SkipHostEnv:      true,
		UnixSocketConfig: &goplugin.UnixSocketConfig{TempDir: dir},
		RunnerFunc: func(_ hclog.Logger, cmd *exec.Cmd, dir string) (runner.Runner, error) {
			c.prepare(dir, cmd.Env)
			return c, nil
		},
		Logger:          hclog.NewNullLogger(),
		SyncStdout:      c.output.stream(c.output.log),
		SyncStderr:      c.output.stream(c.output.log),
		GRPCDialOptions: p.dialOptions(),
	})

	protocol, err := p.client.Client()
	if err != nil {
		err = p.Text(err.Error()).Quote(errors.New("the handshake failed"))
		if cause := context.Cause(p.life); cause != nil && !errors.Is(cause, errStopped) {
			err = cause
		}
		p.end(err)
		p.cleanUp()
		return err
	}

	p.conn = protocol.(*goplugin.GRPCClient).Conn
	return nil
}

// cleanUp waits for the exit and removes the directory.
func (p *Process) cleanUp() {
	if p.client != nil {
		p.client.Kill()
	}
}

// Kill ends the process at once, and waits until it is gone. Running and later calls fail with the first cause.
func (p *Process) Kill(cause error) {
	p.end(cause)
	<-p.done
}

// Close asks the plugin to stop, kills it after two seconds, and waits until it is gone.
func (p *Process) Close() {
	defer time.AfterFunc(stopTimeout, func() { p.end(ErrStopIgnored) }).Stop()
	if p.Err() == nil {
		// A plugin may exit before it responds.
		_ = p.conn.Invoke(p.life, "/plugin.GRPCController/Shutdown", &pluginv1.Empty{}, &pluginv1.Empty{})
	}
	<-p.done
}

// Done is closed when the process is gone and its directory is removed.
func (p *Process) Done() <-chan struct{} { return p.done }

// Err returns the reason for the end of the process, or nil while it runs.
func (p *Process) Err() error {
	if cause := context.Cause(p.life); cause != nil {
		return fmt.Errorf("plugin %s ended: %w", p.spec.Name, cause)
	}
	return nil
}
