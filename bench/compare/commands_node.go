package main

import (
	"context"
	"errors"
	"fmt"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"time"

	"penstock/client"
	"penstock/client/apitype"
	scripted "penstock/internal/testkit/destination"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/wait"
)

const (
	// commandChannel is the channel that the commands work on.
	commandChannel = "orders"

	// commandDedupWindow is so short that a node has forgotten the ids of the input, as it has those of old events.
	commandDedupWindow = time.Second

	// commandPatience limits each command and each wait. It only detects a hang.
	commandPatience = 10 * time.Minute

	// A node is idle if it uses less than idleNodeCPU during idleNodeInterval.
	idleNodeInterval = 200 * time.Millisecond
	idleNodeCPU      = 10 * time.Millisecond
)

// commandNode is a single node with default settings, with its input files and the receiver of its webhooks.
type commandNode struct {
	binary  string
	dir     string
	size    int // events in the input
	address string
	process *launch.Process
	api     *client.Client

	hooks    scripted.Server
	receiver *httptest.Server
}

func startCommandNode(ctx context.Context, o options, size int) (*commandNode, error) {
	dir, err := os.MkdirTemp(o.dir, "commands")
	if err != nil {
		return nil, err
	}

	n := &commandNode{binary: o.binary, dir: dir, size: size}
	n.receiver = httptest.NewServer(&n.hooks)
	if err := n.start(ctx); err != nil {
		n.close()
		return nil, err
	}
	return n, nil
}

func (n *commandNode) start(ctx context.Context) error {
	layout, err := launch.LayOut(n.dir, "bench", 1, nil)
	if err != nil {
		return err
	}
	n.address = layout[0].HTTP

	if n.process, err = layout[0].Start(n.binary); err != nil {
		return err
	}
	if n.api, err = client.New(client.Config{Addresses: []string{n.address}}); err != nil {
		return err
	}
	return n.await(ctx, "the node to be ready", func() error { return n.api.Ready(ctx) })
}

func (n *commandNode) close() {
	if n.api != nil {
		n.api.Close()
	}
	n.process.Kill()
	n.receiver.Close()
	os.RemoveAll(n.dir)
}

func (n *commandNode) path(file string) string { return filepath.Join(n.dir, file) }

// declare creates an unordered channel. settings and emitters are JSON, and settings is empty or ends with a comma.
func (n *commandNode) declare(ctx context.Context, channel, settings string, emitters ...string) error {
	spec := fmt.Sprintf(`{"semantics":"at-least-once","order":"none","dedup":{"window":%q},%s"emitters":[%s]}`,
		commandDedupWindow, settings, strings.Join(emitters, ","))
	return putChannel(ctx, n.api, channel, spec)
}

// webhook returns an emitter that sends to the hook of the same name. settings is as in declare.
func (n *commandNode) webhook(name, settings string) string {
	return fmt.Sprintf(`{"name":%q,"kind":"webhook",%s"webhook":{"url":"%s/hook/%s"}}`, name, settings, n.receiver.URL, name)
}

// await polls until check returns nil. It gives up at once if the run is interrupted or the node has ended.
func (n *commandNode) await(ctx context.Context, what string, check func() error) error {
	err := wait.Poll(commandPatience, what, func() error {
		if ctx.Err() != nil || n.process.Ended() {
			return nil
		}
		return check()
	})

	if n.process.Ended() {
		return errors.New("the node ended during the wait for " + what)
	}
	return errors.Join(err, ctx.Err())
}

// ledgerOf returns the counts of an emitter of commandChannel.
func (n *commandNode) ledgerOf(ctx context.Context, emitter string) (apitype.LedgerRow, error) {
	ledger, err := n.api.Ledger(ctx, commandChannel)
	if err != nil {
		return apitype.LedgerRow{}, err
	}

	for _, row := range ledger.Emitters {
		if row.Emitter == emitter {
			return row, nil
		}
	}
	return apitype.LedgerRow{}, fmt.Errorf("the ledger has no emitter %s", emitter)
}

// drain resumes an emitter, and returns its counts once no event is pending.
func (n *commandNode) drain(ctx context.Context, emitter string) (counts apitype.LedgerRow, err error) {
	if err := n.api.ResumeEmitter(ctx, commandChannel, emitter, "bench"); err != nil {
		return counts, err
	}

	err = n.await(ctx, "the backlog of "+emitter, func() (err error) {
		if counts, err = n.ledgerOf(ctx, emitter); err != nil {
			return err
		}
		return wantCount("pending events", int(counts.Pending), 0)
	})
	return counts, err
}

// awaitIdle keeps the background work of one step out of the cost of the next.
func (n *commandNode) awaitIdle(ctx context.Context) error {
	return n.await(ctx, "an idle node", func() error {
		cost, err := n.costOf(func() error {
			time.Sleep(idleNodeInterval)
			return nil
		})
		if err == nil && cost.cpu > idleNodeCPU.Seconds() {
			return fmt.Errorf("it used %.2f s of CPU in %s", cost.cpu, idleNodeInterval)
		}
		return err
	})
}

// costOf returns the time that work takes, and the CPU time of the node meanwhile.
func (n *commandNode) costOf(work func() error) (commandCost, error) {
	before, err := cpuOf(n.process.Pid())
	if err != nil {
		return commandCost{}, err
	}

	began := time.Now()
	if err := work(); err != nil {
		return commandCost{}, err
	}
	wall := time.Since(began)

	after, err := cpuOf(n.process.Pid())
	return commandCost{cpu: after - before, wall: wall.Seconds(), events: n.size}, err
}
