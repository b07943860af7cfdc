package kubernetes

import (
	"context"
	"fmt"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"time"
)

const (
	tunnelStartTimeout = 30 * time.Second
	maxTunnelOutput    = 4096 // bytes of kubectl's output that are kept
)

var forwarding = regexp.MustCompile(`Forwarding from (127\.0\.0\.1:\d+) `)

// tunnels keeps one kubectl port-forward for each pod. kubectl exits when the pod refuses a connection or ends, so a
// tunnel is started again on demand. It can also hang without exiting, which only its user can notice.
type tunnels struct {
	mu    sync.Mutex
	byPod map[string]*tunnel
}

type tunnel struct {
	stop      context.CancelFunc
	listening chan struct{} // closed after address is set
	ended     chan struct{} // closed after err is set
	address   string
	err       error
	output    strings.Builder
}

func (ts *tunnels) address(ctx context.Context, pod string, args []string) (string, error) {
	t := ts.get(pod, args)
	select {
	case <-t.listening:
		return t.address, nil
	case <-t.ended:
		return "", t.err
	case <-ctx.Done():
		return "", ctx.Err()
	case <-time.After(tunnelStartTimeout):
		t.stop()
		return "", fmt.Errorf("kubectl port-forward did not start within %s", tunnelStartTimeout)
	}
}

// get returns the pod's tunnel, and starts one if none is running.
func (ts *tunnels) get(pod string, args []string) *tunnel {
	ts.mu.Lock()
	defer ts.mu.Unlock()

	if t := ts.byPod[pod]; t != nil {
		select {
		case <-t.ended:
		default:
			return t
		}
	}
	ts.byPod[pod] = startTunnel(args)
	return ts.byPod[pod]
}

// abandon ends the pod's tunnel, unless another has taken the place of the one at address.
func (ts *tunnels) abandon(pod, address string) {
	ts.mu.Lock()
	defer ts.mu.Unlock()

	t := ts.byPod[pod]
	select {
	case <-t.listening:
		if t.address == address {
			t.stop()
			<-t.ended
		}
	default:
	}
}

func (ts *tunnels) close(pods ...string) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	for _, pod := range pods {
		if t := ts.byPod[pod]; t != nil {
			t.stop()
			<-t.ended
		}
	}
}

func startTunnel(args []string) *tunnel {
	ctx, stop := context.WithCancel(context.Background())
	t := &tunnel{stop: stop, listening: make(chan struct{}), ended: make(chan struct{})}
	cmd := exec.CommandContext(ctx, "kubectl", args...)
	cmd.Stdout = t
	cmd.Stderr = t
	cmd.WaitDelay = 10 * time.Second

	go func() {
		defer close(t.ended)
		defer stop()
		err := cmd.Run()
		t.err = fmt.Errorf("kubectl port-forward ended (%v): %s", err, strings.TrimSpace(t.output.String()))
	}()
	return t
}

// Write looks for the local address in kubectl's output. Package exec calls it from one goroutine.
func (t *tunnel) Write(p []byte) (int, error) {
	t.output.Write(p[:min(len(p), maxTunnelOutput-t.output.Len())])
	if m := forwarding.FindStringSubmatch(t.output.String()); m != nil && t.address == "" {
		t.address = m[1]
		close(t.listening)
	}
	return len(p), nil
}
