//go:build linux

package control

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// spawner starts processes from one OS thread that never exits. PDEATHSIG is tied to the thread that forked, so the
// children would otherwise die whenever the Go runtime retires that thread.
//
// The thread enters the child's network namespace only for the fork. `ip netns exec` would also copy the mount table, and a
// volume held in such a copy could never be unmounted for a power cut.
type spawner struct {
	once sync.Once
	work chan func()
}

var spawn spawner

func (s *spawner) start(cmd *exec.Cmd, namespace string, clock *WallClock) error {
	s.once.Do(func() {
		s.work = make(chan func())
		go func() {
			runtime.LockOSThread()
			for f := range s.work {
				f()
			}
		}()
	})

	result := make(chan error, 1)
	s.work <- func() { result <- startWith(cmd, namespace, clock) }
	return <-result
}

// startWith starts a process, with a wall clock of its own if there is one. Only the thread that forked may
// trace it.
func startWith(cmd *exec.Cmd, namespace string, clock *WallClock) error {
	if clock == nil {
		return startIn(cmd, namespace)
	}
	if !haveWallClocks {
		return errMachine
	}

	cmd.SysProcAttr = &syscall.SysProcAttr{Ptrace: true}
	if err := startIn(cmd, namespace); err != nil {
		return err
	}

	if err := clock.take(cmd.Process.Pid); err != nil {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		return err
	}
	return nil
}

func startIn(cmd *exec.Cmd, namespace string) error {
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{}
	}
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	cmd.SysProcAttr.Setpgid = true // a terminal's ^C is for the harness, which stops its children in order

	if namespace == "" {
		return cmd.Start()
	}

	own, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		return fmt.Errorf("open own network namespace: %w", err)
	}
	defer own.Close()

	other, err := os.Open("/run/netns/" + namespace)
	if err != nil {
		return fmt.Errorf("open network namespace: %w", err)
	}
	defer other.Close()

	if err := unix.Setns(int(other.Fd()), unix.CLONE_NEWNET); err != nil {
		return fmt.Errorf("enter network namespace %s: %w", namespace, err)
	}
	startErr := cmd.Start()
	if err := unix.Setns(int(own.Fd()), unix.CLONE_NEWNET); err != nil {
		// Otherwise this thread would start all later processes in the wrong namespace.
		panic(fmt.Sprintf("leave network namespace %s: %v", namespace, err))
	}
	return startErr
}

// InNamespace runs f on a thread that is inside the namespace; sockets f opens stay in it.
func InNamespace(namespace string, f func() error) error {
	result := make(chan error, 1)
	go func() {
		// The thread is never unlocked, so that it exits with the goroutine instead of being reused.
		runtime.LockOSThread()
		other, err := os.Open("/run/netns/" + namespace)
		if err != nil {
			result <- fmt.Errorf("open network namespace: %w", err)
			return
		}
		defer other.Close()

		if err := unix.Setns(int(other.Fd()), unix.CLONE_NEWNET); err != nil {
			result <- fmt.Errorf("enter network namespace %s: %w", namespace, err)
			return
		}
		result <- f()
	}()
	return <-result
}

// Dialer dials from inside a namespace. There, 127.0.0.1 is the node's own loopback address, on which it serves the
// operator routes.
func Dialer(namespace string) func(ctx context.Context, network, addr string) (net.Conn, error) {
	return func(ctx context.Context, network, addr string) (conn net.Conn, err error) {
		err = InNamespace(namespace, func() (err error) {
			conn, err = (&net.Dialer{}).DialContext(ctx, network, addr)
			return err
		})
		return conn, err
	}
}
