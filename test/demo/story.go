package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"penstock/client/apitype"
	"penstock/internal/humanize"
)

const (
	channel = "orders"
	emitter = "orders/billing"
)

const channelFile = `channels:
  - name: orders
    semantics: at-least-once
    order: none
    emitters:
      - {name: billing, kind: webhook, webhook: {url: "http://%s/billing"}}
`

const nextSteps = `
What to try next:
  bin/penstock dev --demo          a cluster with traffic, and its console at http://127.0.0.1:7070/
  docs/start/getting-started.md    send a signed webhook to your own handler
`

// demo is one run.
type demo struct {
	dir      string
	cluster  *cluster
	receiver *receiver
	producer *producer
	began    time.Time
}

// tell runs the steps in order. Orders keep coming during all the faults.
func (d *demo) tell(ctx context.Context) error {
	if err := d.setUp(ctx); err != nil {
		return err
	}

	faultsOver := make(chan struct{})
	group, groupCtx := errgroup.WithContext(ctx)
	group.Go(func() error { return d.producer.sendOrders(groupCtx, faultsOver) })
	group.Go(func() error {
		defer close(faultsOver)
		for _, fault := range []func(context.Context) error{d.killLeader, d.stopReceiver, d.rejectAndReplay} {
			if err := fault(groupCtx); err != nil {
				return err
			}
		}
		return nil
	})
	if err := group.Wait(); err != nil {
		return err
	}

	if err := d.verify(ctx); err != nil {
		return err
	}
	if err := d.cluster.stop(); err != nil {
		return err
	}
	fmt.Print(nextSteps)
	return nil
}

func (d *demo) setUp(ctx context.Context) error {
	d.step("Start three nodes, and keep sending orders through them to a local webhook.")
	if err := d.cluster.start(ctx, d.cluster.nodes...); err != nil {
		return err
	}

	file := filepath.Join(d.dir, "orders.yaml")
	if err := os.WriteFile(file, fmt.Appendf(nil, channelFile, d.receiver.address), 0o644); err != nil {
		return err
	}
	return d.show(ctx, "channel", "apply", "-f", file)
}

func (d *demo) killLeader(ctx context.Context) error {
	if err := d.awaitMoreDeliveries(ctx, 300); err != nil {
		return err
	}
	leader, err := d.cluster.leader(ctx)
	if err != nil {
		return err
	}

	d.step("Kill the leader, %s.", leader.ID)
	say("$ kill -9 %d", leader.process.Pid())
	d.producer.takeLongestWait()
	leader.kill()

	// The two other nodes accept and deliver these orders on their own.
	if err := d.awaitMoreDeliveries(ctx, 300); err != nil {
		return err
	}
	next, err := d.cluster.leader(ctx)
	if err != nil {
		return err
	}
	say("%s took over, and no order waited more than %.1f s for its acknowledgement. Restart %s:",
		next.ID, d.producer.takeLongestWait().Seconds(), leader.ID)

	say("$ penstock server --config %s &", filepath.Join(d.dir, filepath.Base(leader.Config)))
	return d.cluster.start(ctx, leader)
}

func (d *demo) stopReceiver(ctx context.Context) error {
	d.step("Take the receiver down. Penstock keeps accepting orders.")
	d.receiver.stop()
	if _, err := d.awaitMoreOrders(ctx, 100); err != nil {
		return err
	}
	if err := d.showFinding(ctx, "destination-down"); err != nil {
		return err
	}

	waiting := d.producer.ids()
	arrived, _ := d.receiver.totals()
	if err := d.receiver.start(); err != nil {
		return err
	}
	if err := await(ctx, "the backlog", func() error { return d.receiver.has(waiting) }); err != nil {
		return err
	}

	say("The receiver came back, and retries delivered the %s, with no command needed.", humanize.Count(len(waiting)-arrived, "waiting order"))
	return nil
}

func (d *demo) rejectAndReplay(ctx context.Context) error {
	const id = "refund-1"
	d.step("Send a refund, which the receiver rejects. It becomes a dead letter, while orders keep flowing.")
	if err := d.producer.send(ctx, refundType, id); err != nil {
		return err
	}
	if err := d.showFinding(ctx, "dead-letters"); err != nil {
		return err
	}
	if err := d.awaitMoreDeliveries(ctx, 300); err != nil {
		return err
	}

	d.step("Fix the receiver, and replay the refund.")
	d.receiver.takesRefunds.Store(true)
	if err := d.show(ctx, "dlq", "replay", emitter, "--wait", "--yes"); err != nil {
		return err
	}
	return d.receiver.has([]string{id})
}

// verify compares the producer's records with the receiver's, and both with Penstock's ledger.
func (d *demo) verify(ctx context.Context) error {
	d.step("Stop sending, and count.")
	ids := d.producer.ids()

	var row apitype.LedgerRow
	err := await(ctx, "the last deliveries", func() error {
		ledger, err := d.cluster.client.Ledger(ctx, channel)
		if err != nil {
			return err
		}

		// A follower's ledger may not have the last order or the replay yet.
		row = ledger.Emitters[0]
		if row.Pending > 0 || row.Delivered < uint64(len(ids)) || !ledger.Balanced {
			return fmt.Errorf("the ledger has %+v", row)
		}
		return nil
	})
	if err != nil {
		return err
	}

	if err := d.receiver.has(ids); err != nil {
		return err
	}
	arrived, duplicates := d.receiver.totals()
	if arrived != len(ids) || row.Accepted != uint64(len(ids)) || row.Delivered != row.Accepted {
		return fmt.Errorf("%d events were acknowledged and %d arrived, but the ledger has %+v", len(ids), arrived, row)
	}

	if err := d.show(ctx, "ledger", channel); err != nil {
		return err
	}
	say("All %s arrived at the receiver, with %s.", humanize.Count(len(ids), "acknowledged event"), humanize.Count(duplicates, "duplicate"))
	say("A crash can cause duplicates, which keep their ids so that the receiver can ignore them.")
	return nil
}

// awaitMoreOrders waits until n more events are acknowledged, and returns the ids of all that have been.
func (d *demo) awaitMoreOrders(ctx context.Context, n int) (ids []string, err error) {
	want := len(d.producer.ids()) + n
	err = await(ctx, "acknowledgements", func() error {
		if ids = d.producer.ids(); len(ids) < want {
			return fmt.Errorf("%d of %d events are acknowledged", len(ids), want)
		}
		return nil
	})
	return ids, err
}

// awaitMoreDeliveries waits until n more events are acknowledged and have arrived. Earlier ones may be dead letters.
func (d *demo) awaitMoreDeliveries(ctx context.Context, n int) error {
	ids, err := d.awaitMoreOrders(ctx, n)
	if err != nil {
		return err
	}
	return await(ctx, "deliveries", func() error { return d.receiver.has(ids[len(ids)-n:]) })
}

// showFinding waits until the emitter has a finding of that kind, and shows that part of "penstock status".
func (d *demo) showFinding(ctx context.Context, kind string) error {
	say("$ penstock status")
	isWanted := func(f apitype.Finding) bool { return f.Kind == kind && f.Channel == channel }

	return await(ctx, "the finding "+kind, func() error {
		status, err := d.cluster.client.Status(ctx, 0)
		if err != nil {
			return err
		}
		wanted := slices.IndexFunc(status.Findings, isWanted)
		if wanted < 0 {
			return fmt.Errorf("the findings are %+v", status.Findings)
		}

		// The command may ask another node, or see a later age in the title. The next round then tries again.
		paragraphs, err := d.cluster.command(ctx, "status")
		if err != nil {
			return err
		}
		for _, paragraph := range paragraphs {
			if strings.Contains(paragraph, status.Findings[wanted].Title) {
				quote(paragraph)
				return nil
			}
		}
		return fmt.Errorf("the output lacks the finding: %q", paragraphs)
	})
}

// show prints a command and runs it. It prints only the last paragraph of the output, so that the story fits on one screen.
func (d *demo) show(ctx context.Context, args ...string) error {
	say("$ penstock %s", strings.Join(args, " "))
	paragraphs, err := d.cluster.command(ctx, args...)
	if err != nil {
		return err
	}

	quote(paragraphs[len(paragraphs)-1])
	return nil
}

// step prints the heading of a step, with the seconds since the start.
func (d *demo) step(format string, args ...any) {
	fmt.Printf("\n%2.0f s  %s\n", time.Since(d.began).Seconds(), fmt.Sprintf(format, args...))
}

// say prints a line within a step.
func say(format string, args ...any) { fmt.Printf("      "+format+"\n", args...) }

// quote prints the output of a command.
func quote(output string) {
	for line := range strings.SplitSeq(output, "\n") {
		say("  %s", line)
	}
}
