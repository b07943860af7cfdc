package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"penstock/client"
	"penstock/internal/testkit/launch"
)

// cluster is three nodes with default settings, each in its own process.
type cluster struct {
	bin       string
	nodes     []*node
	addresses []string
	client    *client.Client
	fail      func(error) // called if a node exits by itself
}

type node struct {
	launch.Node

	// These belong to the latest start.
	process    *launch.Process
	expectExit context.CancelFunc
}

// kill sends SIGKILL, unless the node was never started.
func (n *node) kill() {
	if n.process != nil {
		n.expectExit()
		n.process.Kill()
	}
}

// newCluster writes the nodes' configuration into dir, and starts nothing.
func newCluster(bin, dir string, fail func(error)) (*cluster, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	places, err := launch.LayOut(dir, "demo", 3, nil)
	if err != nil {
		return nil, err
	}

	c := &cluster{bin: bin, fail: fail}
	for _, place := range places {
		c.nodes = append(c.nodes, &node{Node: place})
		c.addresses = append(c.addresses, place.HTTP)
	}

	c.client, err = client.New(client.Config{Addresses: c.addresses})
	return c, err
}

// start runs the nodes, and waits until they are ready.
func (c *cluster) start(ctx context.Context, nodes ...*node) (err error) {
	// All must run before the first can be ready, because a new cluster needs its members to elect a leader.
	for _, n := range nodes {
		if n.process, err = n.Start(c.bin, "--log-format", "text"); err != nil {
			return err
		}
		c.watch(n)
	}

	for _, n := range nodes {
		if err := n.awaitReady(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (n *node) awaitReady(ctx context.Context) error {
	own, err := client.New(client.Config{Addresses: []string{n.HTTP}})
	if err != nil {
		return err
	}
	defer own.Close()

	return await(ctx, n.ID+" to be ready", func() error { return own.Ready(ctx) })
}

// watch fails the demo if the node's process ends before expectExit is called.
func (c *cluster) watch(n *node) {
	process := n.process
	watching, expectExit := context.WithCancel(context.Background())
	n.expectExit = expectExit

	go func() {
		<-process.Done()
		if watching.Err() == nil {
			c.fail(fmt.Errorf("%s exited unexpectedly", n.ID))
		}
	}()
}

// leader waits until a running node leads.
func (c *cluster) leader(ctx context.Context) (leader *node, err error) {
	err = await(ctx, "a leader", func() error {
		status, err := c.client.Cluster(ctx)
		if err != nil {
			return err
		}

		for _, n := range c.nodes {
			if n.ID == status.Leader && !n.process.Ended() {
				leader = n
				return nil
			}
		}
		return fmt.Errorf("the reported leader is %q", status.Leader)
	})
	return leader, err
}

// command runs the command line against the cluster, and returns the paragraphs of its standard output.
func (c *cluster) command(ctx context.Context, args ...string) ([]string, error) {
	cmd := exec.CommandContext(ctx, c.bin, args...)
	cmd.Env = append(os.Environ(), "PENSTOCK_ADDR="+strings.Join(c.addresses, ","))
	var errs strings.Builder
	cmd.Stderr = &errs

	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("penstock %s: %w: %s%s", strings.Join(args, " "), err, out, errs.String())
	}
	return strings.Split(strings.TrimSpace(string(out)), "\n\n"), nil
}

// stop sends SIGTERM to one node after another, and expects clean exits.
func (c *cluster) stop() error {
	for _, n := range c.nodes {
		n.expectExit()
		_ = n.process.Signal(syscall.SIGTERM) // If it has ended, Wait has its exit code.

		code, err := n.process.Wait(2 * time.Minute)
		if err != nil {
			return fmt.Errorf("stop %s: %w", n.ID, err)
		}
		if code != 0 {
			return fmt.Errorf("%s stopped with exit code %d", n.ID, code)
		}
	}
	return nil
}

// close kills the nodes that still run.
func (c *cluster) close() {
	for _, n := range c.nodes {
		n.kill()
	}
	c.client.Close()
}
