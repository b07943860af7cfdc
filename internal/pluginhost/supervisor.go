package pluginhost

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"penstock/internal/loop"
	"penstock/internal/spec"
	"penstock/internal/untrusted"
	"penstock/plugin"
)

// The wait before a restart doubles from minBackoff to maxBackoff. A process that lived for stableAfter resets it.
const (
	minBackoff  = 100 * time.Millisecond
	maxBackoff  = 10 * time.Second
	stableAfter = time.Minute
)

// Supervisor keeps one process running for a source or an emitter. It is safe for concurrent use.
type Supervisor struct {
	host *Host
	spec spec.Plugin
	id   *plugin.Instance
	log  *slog.Logger

	current  atomic.Pointer[launch]
	users    *semaphore.Weighted // each attempt holds 1, and a restart for new secrets holds allUsers
	failures atomic.Uint64
	stop     context.CancelFunc
	stopped  chan struct{}
}

// launch is one try to start the plugin. Its other fields are set before ready is closed.
type launch struct {
	ready   chan struct{}
	process *Process
	err     error
	next    *launch
}

func newLaunch() *launch { return &launch{ready: make(chan struct{})} }

// Supervise starts the plugin in the background, and again whenever it ends, until Close. id needs neither connector nor
// configuration. Every start gets the present secrets, and a sink is also restarted when they change (renewal.go).
func (h *Host) Supervise(g spec.Plugin, id *plugin.Instance) *Supervisor {
	ctx, stop := context.WithCancel(context.Background())
	s := &Supervisor{
		host:    h,
		spec:    g,
		id:      id,
		users:   semaphore.NewWeighted(allUsers),
		stop:    stop,
		stopped: make(chan struct{}),
		log:     h.cfg.Logger.With("channel", id.Channel, roleName(id), id.Name, "plugin", g.Name),
	}

	s.current.Store(newLaunch())
	h.metrics.add(s)
	go s.run(ctx)
	return s
}

func (s *Supervisor) run(ctx context.Context) {
	defer close(s.stopped)

	var logged string
	secrets := s.host.cfg.Secrets
	for backoff := minBackoff; ; backoff = min(2*backoff, maxBackoff) {
		l := s.current.Load()
		began := time.Now()
		err := s.runOnce(ctx, l, secrets)
		s.current.Store(l.next)
		if ctx.Err() != nil {
			return
		}

		if l.process != nil && l.process.renewed.Load() != nil {
			s.log.Info("restarting plugin, because its secrets have changed")
			secrets = *l.process.renewed.Load()
			backoff = minBackoff / 2 // This was no failure, so the next one waits for minBackoff.
			continue
		}
		secrets = s.host.cfg.Secrets

		// A source that stops itself for a critical reason works as it should, and has its own finding while that lasts.
		if s.id.Role != plugin.RoleSource || !plugin.IsCritical(err) {
			s.failures.Add(1)
		}

		if time.Since(began) >= stableAfter {
			backoff, logged = minBackoff, ""
		} else if exceededLimit(err) {
			backoff = maxBackoff // each such run takes CPU from the node
		}

		// Log only when the error changes. It may quote the plugin, whose output goes to the log anyway.
		if text := untrusted.Reveal(err); text != logged {
			logged = text
			s.log.Warn("plugin failed; restarting it", "error", text, "backoff", backoff.String())
		}

		if !loop.Sleep(ctx, backoff) {
			return
		}
	}
}

// exceededLimit reports whether the node killed a plugin for writing too much output or using too much memory.
func exceededLimit(err error) bool { return errors.Is(err, errFlood) || errors.Is(err, errMemory) }

// runOnce returns the reason why the process ended or did not start.
func (s *Supervisor) runOnce(ctx context.Context, l *launch, secrets Secrets) error {
	l.process, l.err = s.host.start(ctx, s.spec, s.id, secrets)
	l.next = newLaunch()
	close(l.ready)
	if l.err != nil {
		return l.err
	}

	s.log.Info("plugin started", "pid", l.process.pid)
	if s.id.Role == plugin.RoleSink && len(l.process.secretValues) > 0 {
		s.watchSecrets(ctx, l.process)
	}

	select {
	case <-l.process.Done():
	case <-ctx.Done():
		l.process.Close()
	}
	return l.process.Err()
}

// Process returns the running process. Without one, it waits for the next start and returns its result.
func (s *Supervisor) Process(ctx context.Context) (*Process, error) {
	l := s.current.Load()
	if p := l.started(); p != nil && p.Err() != nil {
		l = l.next
	}

	select {
	case <-l.ready:
		return l.process, l.err
	case <-s.stopped:
		return nil, errStopped
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// started returns the process, or nil if there is none yet.
func (l *launch) started() *Process {
	select {
	case <-l.ready:
		return l.process
	default:
		return nil
	}
}

// Close stops the process and waits until it is gone.
func (s *Supervisor) Close() {
	s.stop()
	<-s.stopped
	s.host.metrics.remove(s)
}
