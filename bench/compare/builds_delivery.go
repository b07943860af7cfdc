package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"penstock/client"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/wait"
)

// deliveryWork is one kind of delivery. Its measure function returns the servers' CPU microseconds per event.
type deliveryWork struct {
	name    string
	measure func(*penstock) (float64, error)
}

var twentyFilters = filterRow{
	selection: `"filter":"data.tenant == %d"`,
	delivers:  true,
	requests:  8,
	emitters:  20,
	batch:     `{"events":1}`,
}

// compareDeliveryBuilds compares the CPU that two binaries need for expressions, delays and signed webhooks. Both
// clusters stay up and take turns, so that the two measurements of a pair are only seconds apart.
func compareDeliveryBuilds(ctx context.Context, o options) (string, error) {
	if o.old == "" {
		return "", errors.New("-old must name the older binary")
	}

	receiver, address, err := startReceiver(o.dir)
	if err != nil {
		return "", err
	}
	defer receiver.Kill()
	secure, err := newSecureDestination(o.dir)
	if err != nil {
		return "", err
	}
	defer secure.server.Close()

	works := []deliveryWork{
		{"20 filters on data, of which one matches", func(p *penstock) (float64, error) {
			run, err := twentyFilters.measure(ctx, o, p, address)
			return run.cpu, err
		}},
		{"a transform of three fields, 100 events per request", func(p *penstock) (float64, error) {
			return transformRow{transform: threeFields}.measure(ctx, o, p, address, 100)
		}},
		{"a backlog over TLS, signed with a secret from a file", func(p *penstock) (float64, error) {
			return p.drainBacklog(ctx, int(o.seconds*6000), secure.endpoint)
		}},
		{"reading delayed events after a kill", func(p *penstock) (float64, error) {
			return p.readDelayed(ctx, int(o.seconds*30_000), secure.endpoint)
		}},
	}

	var builds [2]*penstock
	for i, binary := range []string{o.old, o.binary} {
		dir, err := os.MkdirTemp(o.dir, filepath.Base(binary))
		if err != nil {
			return "", err
		}
		builds[i] = &penstock{binary: binary, env: secure.nodeEnv()}
		defer builds[i].stop()
		if err := builds[i].start(dir); err != nil {
			return "", fmt.Errorf("start %s: %w", binary, err)
		}
		if err := builds[i].leadFromLastNode(ctx); err != nil {
			return "", fmt.Errorf("move the leader of %s: %w", binary, err)
		}
	}

	var rows strings.Builder
	for _, work := range works {
		if !strings.Contains(work.name, o.only) {
			continue
		}
		row, err := work.inPairs(o, builds)
		if err != nil {
			return "", fmt.Errorf("%s: %w", work.name, err)
		}
		rows.WriteString(row)
	}
	return fmt.Sprintf("Medians of %d alternating pairs. CPU is that of all servers.\n%s\n\n"+
		"| CPU µs per event | old | new | new ÷ old | least | most |\n|---|---:|---:|---:|---:|---:|\n%s",
		o.runs, o.host, &rows), nil
}

// leadFromLastNode gives every cluster the same leader. Otherwise a lone emitter could run on the leader in one cluster
// and on a follower in the other, which costs a different amount of CPU.
func (p *penstock) leadFromLastNode(ctx context.Context) error {
	c, err := p.client()
	if err != nil {
		return err
	}
	defer c.Close()

	last := p.layout[len(p.layout)-1].ID
	return wait.Poll(time.Minute, last+" as the leader", func() error {
		leader, _, err := p.roles(ctx)
		if err != nil || leader.ID == last {
			return err
		}
		return errors.Join(fmt.Errorf("%s leads", leader.ID), c.Transfer(ctx, last))
	})
}

// inPairs measures the old and the new build in turn, and returns a row of the table.
func (w deliveryWork) inPairs(o options, builds [2]*penstock) (string, error) {
	var old, current, ratios []float64
	for pair := range o.runs + 1 {
		var cpu [2]float64
		for turn := range builds {
			i := (turn + pair) % len(builds)
			var err error
			cpu[i], err = undisturbed(o.host, func() (float64, error) { return w.measure(builds[i]) })
			if err != nil {
				return "", fmt.Errorf("%s: %w", builds[i].binary, err)
			}
		}
		fmt.Fprintf(os.Stderr, "%s %s, pair %d: old %.1f µs, new %.1f µs\n", time.Now().Format(time.TimeOnly), w.name, pair, cpu[0], cpu[1])

		// The first pair only warms the nodes up.
		if pair > 0 {
			old = append(old, cpu[0])
			current = append(current, cpu[1])
			ratios = append(ratios, cpu[1]/cpu[0])
		}
	}
	return fmt.Sprintf("| %s | %s | %s | %.2f | %.2f | %.2f |\n",
		w.name, number(median(old)), number(median(current)), median(ratios), slices.Min(ratios), slices.Max(ratios)), nil
}

// drainBacklog fills a channel while its emitter is paused, and measures only the delivery.
func (p *penstock) drainBacklog(ctx context.Context, events int, to endpoint) (float64, error) {
	const channel = "backlog"
	c, err := p.client()
	if err != nil {
		return 0, err
	}
	defer c.Close()

	if err := putChannel(ctx, c, channel, oneWebhook(to, "")); err != nil {
		return 0, err
	}
	defer func() {
		_, _ = c.DeleteChannel(context.WithoutCancel(ctx), channel, client.DeleteOptions{Discard: true})
	}()
	if err := c.PauseEmitter(ctx, channel, "e", "bench"); err != nil {
		return 0, err
	}
	if err := fillWithOrders(ctx, c, channel, events); err != nil {
		return 0, err
	}

	return cpuPerEventOf(p.nodes, events, func() error {
		if err := c.ResumeEmitter(ctx, channel, "e", "bench"); err != nil {
			return err
		}
		return wait.Poll(time.Minute, "the backlog", func() error { return allDelivered(ctx, c, channel, "") })
	})
}

// readDelayed kills the owner of an emitter with delayed events, and measures the other two nodes until the new owner
// has read every due time. It then starts the killed node again.
func (p *penstock) readDelayed(ctx context.Context, events int, to endpoint) (float64, error) {
	const channel = "delayed"
	c, err := p.client()
	if err != nil {
		return 0, err
	}
	defer c.Close()

	var owner string
	awaitOwnerOtherThan := func(killed string) error {
		return wait.Poll(time.Minute, "an owner that has read all events", func() error {
			time.Sleep(100 * time.Millisecond) // keeps the CPU of these requests small
			e, err := c.Emitter(ctx, channel, "e")
			if err != nil {
				return err
			}
			if e.Ledger.Owner == killed || e.Delayed != uint64(events) {
				return fmt.Errorf("%q has read %d of %d", e.Ledger.Owner, e.Delayed, events)
			}
			owner = e.Ledger.Owner
			return nil
		})
	}

	// The events never fall due, so those of the first measurement serve for all.
	if err := putChannel(ctx, c, channel, oneWebhook(to, `"deliver_at":"data.send_at",`)); err != nil {
		return 0, err
	}
	ledger, err := c.Ledger(ctx, channel)
	if err != nil {
		return 0, err
	}
	if err := fillWithOrders(ctx, c, channel, events-int(ledger.Accepted)); err != nil {
		return 0, err
	}
	if err := awaitOwnerOtherThan(""); err != nil {
		return 0, err
	}

	victim := slices.IndexFunc(p.layout, func(n launch.Node) bool { return n.ID == owner })
	survivors := slices.Delete(slices.Clone(p.nodes), victim, victim+1)
	p.nodes[victim].Kill()

	// The emitter moves after five seconds. Most of that wait stays out of the measurement, because idle nodes use CPU too.
	time.Sleep(4 * time.Second)
	if ledger, err = c.Ledger(ctx, channel); err != nil {
		return 0, err
	}
	if ledger.Emitters[0].Owner != owner {
		return 0, errors.New("the emitter moved before the measurement began")
	}
	cpu, err := cpuPerEventOf(survivors, events, func() error { return awaitOwnerOtherThan(owner) })
	if err != nil {
		return 0, err
	}

	restarted, err := p.layout[victim].Start(p.binary)
	if err != nil {
		return 0, err
	}
	p.nodes[victim] = restarted
	return cpu, p.awaitReady(ctx)
}

// oneWebhook returns the spec of a channel with the emitter "e". The members, each followed by a comma, go into it.
func oneWebhook(to endpoint, members string) string {
	return fmt.Sprintf(`{"semantics":"at-least-once","order":"none","retention":{"keep":"0s"},`+
		`"emitters":[{"name":"e","kind":"webhook",%s"webhook":%s}]}`, members, to.webhookSpec())
}

// fillWithOrders sends events of about 1 KiB, whose field send_at is a day ahead.
func fillWithOrders(ctx context.Context, c *client.Client, channel string, events int) error {
	payload := jsonBatches.payloads()
	for left := events; left > 0; left -= jsonBatches.batch {
		sendAt := time.Now().Add(24 * time.Hour).Format(time.RFC3339Nano)
		var body []byte
		for range min(left, jsonBatches.batch) {
			body = fmt.Appendf(body, `{"send_at":%q,"order":%s}`+"\n", sendAt, payload())
		}
		if _, err := c.Send(ctx, channel, body, "application/x-ndjson", client.SendOptions{}); err != nil {
			return fmt.Errorf("fill %s: %w", channel, err)
		}
	}
	return nil
}

// cpuPerEventOf returns the CPU microseconds per event that the nodes use during work.
func cpuPerEventOf(nodes []*launch.Process, events int, work func() error) (float64, error) {
	before, err := usageOf(nodes)
	if err != nil {
		return 0, err
	}
	if err := work(); err != nil {
		return 0, err
	}
	after, err := usageOf(nodes)
	return (after.cpu - before.cpu) / float64(events) * 1e6, err
}
