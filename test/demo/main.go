// Command demo takes three real nodes and a local webhook through a killed leader, an outage of the receiver, a rejected
// event and its replay. It exits with 0 only if every acknowledged event has arrived and the ledger balances. Data and
// logs stay in its directory.
//
// Each step waits for a condition instead of a time, so the demo takes longer on a slow machine rather than failing.
// story.go has the steps.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"
)

// hangLimit only detects a hang. The demo needs less than a minute on an idle machine.
const hangLimit = 10 * time.Minute

func main() {
	bin := flag.String("bin", "bin/penstock", "the penstock binary")
	dir := flag.String("dir", "demo-data", "directory for data and logs, emptied first")
	flag.Parse()

	if err := run(*bin, *dir); err != nil {
		fmt.Fprintln(os.Stderr, "demo: FAILED:", err)
		fmt.Fprintln(os.Stderr, "demo: the logs of the nodes are", filepath.Join(*dir, "n*.log"))
		os.Exit(1)
	}
}

func run(bin, dir string) error {
	ctx, cancel := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer cancel()
	ctx, stop := context.WithTimeout(ctx, hangLimit)
	defer stop()
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)

	if err := resetDir(dir); err != nil {
		return err
	}

	nodes, err := newCluster(bin, dir, fail)
	if err != nil {
		return err
	}
	defer nodes.close()

	billing, err := startReceiver()
	if err != nil {
		return err
	}
	defer billing.stop()

	d := &demo{dir: dir, cluster: nodes, receiver: billing, producer: newProducer(nodes.client), began: time.Now()}
	if err := d.tell(ctx); err != nil {
		// If a node has exited, that explains more than the step that noticed it.
		return errors.Join(context.Cause(ctx), err)
	}
	return nil
}

// resetDir creates an empty dir. It removes existing files only if an earlier demo wrote them.
func resetDir(dir string) error {
	const mark = ".penstock-demo"
	entries, err := os.ReadDir(dir)
	if err == nil && len(entries) > 0 {
		if _, err := os.Stat(filepath.Join(dir, mark)); err != nil {
			return fmt.Errorf("%s is not empty and was not created by an earlier demo", dir)
		}
		if err := os.RemoveAll(dir); err != nil {
			return err
		}
	}

	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, mark), nil, 0o644)
}

// await polls until check returns nil. If ctx ends first, the error says what was still missing.
func await(ctx context.Context, what string, check func() error) error {
	for {
		err := check()
		if err == nil {
			return nil
		}

		select {
		case <-ctx.Done():
			return fmt.Errorf("wait for %s: %w: %w", what, ctx.Err(), err)
		case <-time.After(100 * time.Millisecond):
		}
	}
}
