//go:build linux

package control

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"
)

// Exit says how a process ended.
type Exit struct {
	Code   int            // -1 when a signal ended it
	Signal syscall.Signal // 0 when it exited by itself
	At     time.Time
	Sent   map[syscall.Signal]bool // by the harness, to this process
}

// String describes the exit for reports.
func (e Exit) String() string {
	if e.Signal != 0 {
		return "signal " + e.Signal.String()
	}
	return fmt.Sprintf("exit code %d", e.Code)
}

// Process is a child of the harness, which can be restarted after it exits. It is safe for concurrent use.
type Process struct {
	Name      string
	namespace string
	argv      []string
	env       []string
	logPath   string

	// OnExit is called for each exit before it becomes visible to other callers. Set it before the first
	// start.
	OnExit func(Exit)
	// Clock is its wall clock, nil for the machine's. Set it before the first start.
	Clock *WallClock

	mu   sync.Mutex
	cmd  *exec.Cmd
	done chan struct{} // closed when the current process was reaped
	exit Exit
	sent map[syscall.Signal]bool // to the current process
}

// NewProcess prepares a process; nothing runs yet. Its output is appended to logPath.
func NewProcess(name, namespace, logPath string, env, argv []string) *Process {
	return &Process{Name: name, namespace: namespace, argv: argv, env: env, logPath: logPath}
}

// Start starts the process. It fails if the process is already running.
func (p *Process) Start() error {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.runningLocked() {
		return fmt.Errorf("start %s: runs already", p.Name)
	}

	if err := os.MkdirAll(filepath.Dir(p.logPath), 0o755); err != nil {
		return fmt.Errorf("start %s: %w", p.Name, err)
	}
	log, err := os.OpenFile(p.logPath, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return fmt.Errorf("start %s: %w", p.Name, err)
	}
	defer log.Close()
	fmt.Fprintf(log, "--- harness: start %s at %s\n", p.Name, time.Now().UTC().Format(time.RFC3339Nano))

	cmd := exec.Command(p.argv[0], p.argv[1:]...)
	cmd.Env = append(os.Environ(), p.env...)
	cmd.Stdout, cmd.Stderr = log, log
	if err := spawn.start(cmd, p.namespace, p.Clock); err != nil {
		return fmt.Errorf("start %s: %w", p.Name, err)
	}

	p.cmd = cmd
	p.done = make(chan struct{})
	p.sent = map[syscall.Signal]bool{}
	go p.reap(cmd, p.done)
	return nil
}

func (p *Process) reap(cmd *exec.Cmd, done chan struct{}) {
	_ = cmd.Wait()
	if p.Clock != nil {
		p.Clock.drop()
	}

	exit := Exit{Code: cmd.ProcessState.ExitCode(), At: time.Now()}
	if ws, ok := cmd.ProcessState.Sys().(syscall.WaitStatus); ok && ws.Signaled() {
		exit.Signal = ws.Signal()
	}

	p.mu.Lock()
	exit.Sent = maps.Clone(p.sent)
	p.exit = exit
	p.mu.Unlock()

	if p.OnExit != nil {
		p.OnExit(exit)
	}
	close(done)
}

func (p *Process) runningLocked() bool {
	if p.done == nil {
		return false
	}
	select {
	case <-p.done:
		return false
	default:
		return true
	}
}

// SetEnv changes the environment of the next start.
func (p *Process) SetEnv(env []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.env = env
}

// Running reports whether the process was started and not yet reaped.
func (p *Process) Running() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.runningLocked()
}

// PID returns the process id, 0 when it does not run.
func (p *Process) PID() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.runningLocked() {
		return 0
	}
	return p.cmd.Process.Pid
}

// LastExit returns how the process last ended; ok is false when it never did or runs.
func (p *Process) LastExit() (exit Exit, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.done == nil || p.runningLocked() {
		return Exit{}, false
	}
	return p.exit, true
}

// ErrNotRunning is returned when signalling a process that has exited.
var ErrNotRunning = errors.New("process does not run")

// Signal sends one signal to the process itself.
func (p *Process) Signal(sig syscall.Signal) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.runningLocked() {
		return fmt.Errorf("signal %s: %w", p.Name, ErrNotRunning)
	}

	err := p.cmd.Process.Signal(sig)
	if errors.Is(err, os.ErrProcessDone) {
		// The process has exited, but reap has not finished yet.
		return fmt.Errorf("signal %s: %w", p.Name, ErrNotRunning)
	}
	if err != nil {
		return fmt.Errorf("signal %s: %w", p.Name, err)
	}

	// It is safe to record the signal after sending it, because reap needs the lock to read p.sent.
	p.sent[sig] = true
	return nil
}

// Kill sends SIGKILL and waits until the process is reaped. If the process had already exited, Kill still waits and returns
// ErrNotRunning.
func (p *Process) Kill(ctx context.Context) (Exit, error) {
	err := p.Signal(syscall.SIGKILL)
	if err != nil && !errors.Is(err, ErrNotRunning) {
		return Exit{}, err
	}

	exit, waitErr := p.Wait(ctx)
	return exit, errors.Join(err, waitErr)
}

// Stop sends SIGTERM, waits up to grace, then kills.
func (p *Process) Stop(ctx context.Context, grace time.Duration) (Exit, error) {
	if err := errors.Join(p.Signal(syscall.SIGTERM), p.Signal(syscall.SIGCONT)); err != nil {
		if errors.Is(err, ErrNotRunning) {
			exit, _ := p.LastExit()
			return exit, nil
		}
		return Exit{}, err
	}

	waitCtx, cancel := context.WithTimeout(ctx, grace)
	defer cancel()
	if exit, err := p.Wait(waitCtx); err == nil {
		return exit, nil
	}
	return p.Kill(ctx)
}

// Wait returns when the process has ended.
func (p *Process) Wait(ctx context.Context) (Exit, error) {
	p.mu.Lock()
	done := p.done
	p.mu.Unlock()

	if done == nil {
		return Exit{}, fmt.Errorf("wait for %s: never started", p.Name)
	}
	select {
	case <-done:
		exit, _ := p.LastExit()
		return exit, nil
	case <-ctx.Done():
		return Exit{}, fmt.Errorf("wait for %s: %w", p.Name, ctx.Err())
	}
}

// Stopped reports whether the kernel holds the process stopped (state T), which confirms a pause.
func (p *Process) Stopped() bool {
	pid := p.PID()
	if pid == 0 {
		return false
	}

	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return false
	}

	_, rest, ok := strings.Cut(string(stat), ") ")
	return ok && strings.HasPrefix(rest, "T")
}
