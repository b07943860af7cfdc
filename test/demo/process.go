package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"penstock/client"
	"penstock/internal/testkit/launch"
)

// process is one node.
type process struct {
	launch.Node
	bin     string
	running *launch.Process // of the latest start
}

const channelYAML = `channels:
  - name: orders
    semantics: at-least-once
    order: none
    emitters:
      - name: files
        kind: file
        start: earliest
        batch: {events: 200, bytes: 1MiB, linger: 200ms}
        file: {directory: out}
`

// layOut writes the configuration of three nodes and of the channel.
func layOut(bin, dir string) ([]*process, error) {
	places, err := launch.LayOut(dir, "demo", 3, nil)
	if err != nil {
		return nil, err
	}

	var nodes []*process
	for _, place := range places {
		nodes = append(nodes, &process{Node: place, bin: bin})
	}
	return nodes, os.WriteFile(filepath.Join(dir, "channel.yaml"), []byte(channelYAML), 0o644)
}

func (p *process) start() (err error) {
	p.running, err = p.Start(p.bin, "--log-format", "text")
	return err
}

func (p *process) waitReady(ctx context.Context, limit time.Duration) error {
	c, err := client.New(client.Config{Addresses: []string{p.HTTP}, Timeout: 2 * time.Second})
	if err != nil {
		return err
	}
	defer c.Close()

	for deadline := time.Now().Add(limit); ; {
		err := c.Ready(ctx)
		if err == nil {
			return nil
		}

		if p.running.Ended() {
			return fmt.Errorf("%s exited during startup", p.ID)
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("%s is not ready after %s: %w", p.ID, limit, err)
		}
		if err := pause(ctx, 50*time.Millisecond); err != nil {
			return err
		}
	}
}

// stop sends SIGTERM and expects a clean exit.
func (p *process) stop(limit time.Duration) error {
	_ = p.running.Signal(syscall.SIGTERM) // if it has ended, Wait has its exit code
	code, err := p.running.Wait(limit)
	if err != nil {
		return fmt.Errorf("stop %s: %w", p.ID, err)
	}
	if code != 0 {
		return fmt.Errorf("%s stopped with exit code %d", p.ID, code)
	}
	return nil
}
