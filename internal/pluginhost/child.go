package pluginhost

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	goplugin "github.com/hashicorp/go-plugin"
)

// handshake matches go-plugin's first line, without a certificate. The library panics at a certificate that it did
// not ask for, so it sees only lines that match.
var handshake = regexp.MustCompile(`^\d+\|\d+\|unix\|[^|]+\|grpc\|?$`)

// child implements go-plugin's runner.Runner. The library's own runner reads output without a limit, does not end a
// plugin's children, and needs a short path for the socket.
type child struct {
	process *Process
	cmd     *exec.Cmd
	output  *output
	exited  chan struct{}

	// The pipe carries the handshake to the library.
	greeting *io.PipeReader
	greet    *io.PipeWriter
	greeted  bool
}

func newChild(p *Process, path string, env []string, out *output) *child {
	c := &child{process: p, cmd: exec.CommandContext(p.life, path), output: out, exited: make(chan struct{})}
	c.greeting, c.greet = io.Pipe()

	c.cmd.Env = env
	c.cmd.Stdout, c.cmd.Stderr = out.stream(c.onStdout), out.stream(out.log)
	c.cmd.SysProcAttr = processAttributes()
	c.cmd.Cancel = func() error { return killGroup(c.cmd.Process) }
	c.cmd.WaitDelay = time.Second // the plugin's children may hold its pipes
	return c
}

// prepare sets the child's working directory and environment. Its socket gets a relative path, because socket paths are
// limited to maxSocketPath.
func (c *child) prepare(dir string, handshakeEnv []string) {
	c.cmd.Dir = dir
	c.cmd.Env = slices.Concat([]string{"HOME=" + dir, "TMPDIR=" + dir}, c.cmd.Env, handshakeEnv, []string{
		goplugin.EnvUnixSocketDir + "=.",
		"GOMEMLIMIT=" + strconv.FormatInt(int64(c.process.spec.MaxMemory)/4*3, 10),
		"GOGC=400", // a plugin keeps little besides its batches, so Go's default would collect after nearly every batch
	})
}

// onStdout passes the first line to the library as the handshake, and logs all later lines.
func (c *child) onStdout(line string) {
	switch {
	case c.greeted:
		c.output.log(line)
	case handshake.MatchString(line):
		fmt.Fprintln(c.greet, line)
	default:
		c.process.end(c.process.Text(line).Quote(errors.New("its first line is not the handshake 1|1|unix|SOCKET|grpc")))
	}
	c.greeted = true
}

func (c *child) Start(context.Context) error {
	started := make(chan error)
	go c.run(started)
	return <-started
}

// run starts the process, reports the result on started, and waits for the process to exit.
func (c *child) run(started chan<- error) {
	// Linux kills the child when the thread that started it exits, so keep that thread.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	defer close(c.exited)
	defer c.greet.Close()

	if err := c.cmd.Start(); err != nil {
		started <- err
		return
	}

	c.process.pid = c.cmd.Process.Pid
	yieldToNode(c.process.pid)
	go c.process.watchMemory()
	started <- nil

	_ = c.cmd.Wait()             // ProcessState has the result
	_ = killGroup(c.cmd.Process) // usually nothing is left
	c.process.end(c.output.withLastLine(errors.New(c.cmd.ProcessState.String())))
}

func (c *child) Wait(context.Context) error {
	<-c.exited
	return nil
}

func (c *child) Kill(context.Context) error {
	c.process.end(errStopped)
	return nil
}

// PluginToHost looks for the socket only in the child's own directory.
func (c *child) PluginToHost(network, address string) (string, string, error) {
	c.process.socket = filepath.Join(c.cmd.Dir, filepath.Base(address))
	return network, c.process.socket, nil
}

func (c *child) HostToPlugin(network, address string) (string, string, error) {
	return network, address, nil
}

func (c *child) Stdout() io.ReadCloser           { return c.greeting }
func (c *child) Stderr() io.ReadCloser           { return io.NopCloser(strings.NewReader("")) }
func (c *child) Name() string                    { return c.cmd.Path }
func (c *child) ID() string                      { return c.cmd.Dir }
func (c *child) Diagnose(context.Context) string { return "" }
