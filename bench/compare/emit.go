package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"time"

	"penstock/client"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/wait"
	"penstock/internal/tool/load"
)

// emitRounds is the number of alternating runs behind each delivery ratio.
const emitRounds = 5

// emission is the output of "penstock bench emit".
type emission struct {
	Rate      float64 `json:"events_per_second"`
	Per100k   float64 `json:"server_cpu_per_100k_seconds"`
	ClientCPU float64 `json:"client_cpu_seconds"`
	Delivered float64 `json:"delivered"`
}

// emitRow is one run of "penstock bench emit".
type emitRow struct {
	name, kind    string
	batch, events int
}

var emitRows = []emitRow{
	{"webhook, 1 event per request", "webhook", 1, 20_000},
	{"webhook, 100 events per request", "webhook", 100, 300_000},
	{"file, 10 000 events per file", "file", 10_000, 400_000},
}

// compareEmit measures delivery on one cluster.
func compareEmit(ctx context.Context, o options) (string, error) {
	receiver, address, err := startReceiver(o.dir)
	if err != nil {
		return "", err
	}
	defer receiver.Kill()

	var b strings.Builder
	p := &penstock{binary: o.binary}
	err = withCluster(o, p, func() error {
		if err := p.emissions(ctx, o, &b); err != nil {
			return err
		}

		cost, err := p.deliveryCost(ctx, o, address)
		if err != nil {
			return err
		}
		slow, err := p.slowOfTwenty(ctx, o, address)
		if err != nil {
			return err
		}

		fmt.Fprintf(&b, "\nThe ratios compare medians of %d alternating runs.\n%s\n\n%s", emitRounds, o.host, ratioTable(append(cost, slow)))
		return nil
	})
	return b.String(), err
}

// startReceiver starts a process that accepts webhooks.
func startReceiver(dir string) (receiver *launch.Process, address string, err error) {
	ports, err := launch.FreeAddrs(1)
	if err != nil {
		return nil, "", err
	}
	if receiver, err = startPeer(dir, "receiver", "receiver", ports[0]); err != nil {
		return nil, "", err
	}

	err = wait.Poll(10*time.Second, "a receiver", func() error {
		c, err := net.Dial("tcp", ports[0])
		if err == nil {
			c.Close()
		}
		return err
	})
	if err != nil {
		receiver.Kill()
		return nil, "", err
	}
	return receiver, ports[0], nil
}

// emissions benchmarks each emitter in emitRows, and writes the results to b as a Markdown table.
func (p *penstock) emissions(ctx context.Context, o options, b *strings.Builder) error {
	fmt.Fprintf(b, "Events of 1 KiB go from the log to the destination, and their outcomes are committed. Median of %d runs.\n"+
		"CPU is the time per 100 000 events, for all three servers or for the receiver.\n\n"+
		"| emitter | events/s | server CPU s | receiver CPU s |\n|---|---:|---:|---:|\n", o.rounds)

	for _, r := range emitRows {
		var rate, cpu, client []float64
		for range o.rounds {
			e, err := p.emit(ctx, o, r)
			if err != nil {
				return err
			}
			rate = append(rate, e.Rate)
			cpu = append(cpu, e.Per100k)
			client = append(client, e.ClientCPU/e.Delivered*1e5)
			fmt.Fprintf(os.Stderr, "emit %-40s %9.0f/s %6.2f CPU s per 100k\n", r.name, e.Rate, e.Per100k)
		}

		fmt.Fprintf(b, "| %s | %.0f | %.2f | %.2f |\n", r.name, median(rate), median(cpu), median(client))
	}
	return nil
}

func (p *penstock) emit(ctx context.Context, o options, r emitRow) (emission, error) {
	return undisturbed(o.host, func() (e emission, err error) {
		err = p.runJSON(ctx, &e, "bench", "emit", "--kind", r.kind, "--batch", fmt.Sprint(r.batch), "--events", fmt.Sprint(r.events))
		return e, err
	})
}

// deliveryCost measures how much each kind of emitter slows down ingest.
func (p *penstock) deliveryCost(ctx context.Context, o options, receiver string) ([]ratio, error) {
	rates := map[string][]float64{}
	for round := range emitRounds {
		for _, kind := range []string{"none", "file", "webhook"} {
			rate, err := p.rateWithEmitter(ctx, o, fmt.Sprintf("cost-%s-%d", kind, round), kind, receiver)
			if err != nil {
				return nil, err
			}
			rates[kind] = append(rates[kind], rate)
			fmt.Fprintf(os.Stderr, "ingest with emitter %-8s %9.0f/s\n", kind, rate)
		}
	}

	bare := median(rates["none"])
	return []ratio{
		{"ingest of 10 × 100 with full delivery to files ÷ without", median(rates["file"]) / bare},
		{"ingest of 10 × 100 with full delivery to a webhook, 100 per request ÷ without", median(rates["webhook"]) / bare},
	}, nil
}

// rateWithEmitter returns the ingest rate of a channel whose emitter is "file", "webhook" or "none".
func (p *penstock) rateWithEmitter(ctx context.Context, o options, channel, kind, receiver string) (float64, error) {
	emitter := map[string]string{
		"file":    `{"name":"d","kind":"file","start":"latest","file":{"directory":"cost"},"accept_warnings":["local-files"]}`,
		"webhook": webhookEmitter("d", "latest", receiver+"/"),
	}[kind]

	s, err := undisturbed(o.host, func() (sent, error) {
		return p.withEmitters(ctx, channel, "["+emitter+"]", func(channel string) (sent, error) {
			return p.ingest(ctx, jsonBatches, o.duration(), channel)
		})
	})
	return float64(s.events) / s.seconds, err
}

func webhookEmitter(name, start, target string) string {
	return fmt.Sprintf(`{"name":%q,"kind":"webhook","start":%q,"batch":{"events":100,"linger":"100ms"},`+
		`"webhook":{"url":"http://%s"}}`, name, start, target)
}

func putChannel(ctx context.Context, c *client.Client, name, spec string) error {
	_, err := c.PutChannel(ctx, name, json.RawMessage(spec), client.PutOptions{})
	return err
}

// withEmitters makes a channel, loads it, waits until all is delivered, and removes it.
func (p *penstock) withEmitters(ctx context.Context, name, emitters string, load func(channel string) (sent, error)) (sent, error) {
	c, err := p.client()
	if err != nil {
		return sent{}, err
	}
	defer c.Close()

	spec := fmt.Sprintf(`{"name":%q,"semantics":"at-least-once","order":"none","dedup":{"on_full":"shorten"},"retention":{"keep":"0s"},"emitters":%s}`, name, emitters)
	if err := putChannel(ctx, c, name, spec); err != nil {
		return sent{}, err
	}
	defer func() { _, _ = c.DeleteChannel(context.WithoutCancel(ctx), name, client.DeleteOptions{Discard: true}) }()

	// Give the leader time to choose an owner.
	time.Sleep(500 * time.Millisecond)
	s, err := load(name)
	if err != nil {
		return sent{}, err
	}

	return s, wait.Poll(2*time.Minute, "all of "+name+" delivered", func() error { return allDelivered(ctx, c, name, "") })
}

var errPending = errors.New("deliveries are pending")

// allDelivered returns errPending until every emitter, other than except, has delivered all events.
func allDelivered(ctx context.Context, c *client.Client, channel, except string) error {
	l, err := c.Ledger(ctx, channel)
	if err != nil {
		return err
	}
	for _, e := range l.Emitters {
		if e.Emitter != except && e.Delivered != l.Accepted {
			return fmt.Errorf("%w: %+v", errPending, e)
		}
	}
	return nil
}

// slowOfTwenty lets 20 emitters deliver the same events, with and without a slow one among them, and compares how long the other 19
// take.
func (p *penstock) slowOfTwenty(ctx context.Context, o options, receiver string) (ratio, error) {
	took := map[string][]float64{}
	for round := range emitRounds {
		for _, first := range []string{"fast", "slow"} {
			seconds, err := undisturbed(o.host, func() (float64, error) {
				return p.timeNineteenEmitters(ctx, fmt.Sprintf("twenty-%s-%d", first, round), receiver, first)
			})
			if err != nil {
				return ratio{}, err
			}
			fmt.Fprintf(os.Stderr, "19 emitters beside a %s one: %.2f s\n", first, seconds)
			took[first] = append(took[first], seconds)
		}
	}

	return ratio{"time of 19 emitters beside a slow one (1 s per response) ÷ beside a fast one", median(took["slow"]) / median(took["fast"])}, nil
}

// timeNineteenEmitters returns the seconds that 19 emitters need to drain a backlog, while a twentieth sends to the
// receiver's path first.
func (p *penstock) timeNineteenEmitters(ctx context.Context, name, receiver, first string) (float64, error) {
	c, err := p.client()
	if err != nil {
		return 0, err
	}
	defer c.Close()

	var list []string
	for i := range 20 {
		path := "fast"
		if i == 0 {
			path = first
		}
		list = append(list, webhookEmitter(fmt.Sprintf("e%d", i), "earliest", receiver+"/"+path))
	}

	spec := fmt.Sprintf(`{"name":%q,"semantics":"at-least-once","order":"none","emitters":[%s]}`, name, strings.Join(list, ","))
	if err := putChannel(ctx, c, name, spec); err != nil {
		return 0, err
	}
	defer func() { _, _ = c.DeleteChannel(context.WithoutCancel(ctx), name, client.DeleteOptions{Discard: true}) }()

	// Build the backlog while all emitters are paused.
	const events = 10_000
	forEachEmitter := func(act func(ctx context.Context, channel, emitter, reason string) error) error {
		for i := range 20 {
			if err := act(ctx, name, fmt.Sprintf("e%d", i), "bench"); err != nil {
				return err
			}
		}
		return nil
	}
	if err := forEachEmitter(c.PauseEmitter); err != nil {
		return 0, err
	}

	var filled load.Result
	if err := p.runJSON(ctx, &filled, "bench", "ingest", name, "--events", fmt.Sprint(events), "--batch", "100", "--connections", "4"); err != nil {
		return 0, err
	}

	begin := time.Now()
	if err := forEachEmitter(c.ResumeEmitter); err != nil {
		return 0, err
	}
	err = wait.Poll(time.Minute, "19 emitters of "+name, func() error { return allDelivered(ctx, c, name, "e0") })
	return time.Since(begin).Seconds(), err
}
