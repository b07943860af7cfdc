package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/spec"
	"penstock/internal/tool/load"
)

func (a *app) benchCommand() *cobra.Command {
	c := group(&cobra.Command{Use: "bench", Short: "Benchmark a running cluster"})
	c.AddCommand(a.benchIngestCommand(), a.benchEmitCommand())
	return c
}

// ingestFlags holds the flags of bench ingest.
type ingestFlags struct {
	cfg   load.Config
	size  string
	files []string
	to    string
}

func (a *app) benchIngestCommand() *cobra.Command {
	var f ingestFlags
	c := &cobra.Command{
		Use:   "ingest [CHANNEL]",
		Short: "Send events and measure rate and latency",
		Long: `Send events with unique ids until --events or --duration is reached. The default channel is bench.
If the channel does not exist, it is created without emitters.

Without --rate, each response triggers the next request (closed loop). With --rate, requests follow a schedule.
Latency then counts from the scheduled time, so a stall shows up in every request that it delays.

Requests are not retried. The exit code is 1 if any were rejected or not sent, and 4 if an outcome is unknown.

Required roles: viewer and producer, and admin to create the channel.`,
		Args: args(cobra.MaximumNArgs(1)),
		RunE: func(cmd *cobra.Command, list []string) error {
			var size spec.Size
			if err := size.UnmarshalText([]byte(f.size)); err != nil {
				return usageError{fmt.Errorf("--size %q: want a size with a unit, such as 1KiB", f.size)}
			}

			f.cfg.Size = int(size)
			f.cfg.Channel = "bench"
			f.cfg.Timeout = a.timeout
			if len(list) == 1 {
				f.cfg.Channel = list[0]
			}

			return a.ingest(cmd.Context(), f)
		},
	}

	fs := c.Flags()
	fs.IntVar(&f.cfg.Events, "events", 100_000, "maximum number of events, rounded up to whole requests")
	fs.DurationVar(&f.cfg.Duration, "duration", time.Minute, "maximum duration")
	fs.StringVar(&f.size, "size", "1KiB", "payload size of one event")
	fs.IntVar(&f.cfg.Batch, "batch", 1, "events per request")
	fs.IntVar(&f.cfg.Connections, "connections", 16, "connections, opened before the clock starts")
	fs.IntVar(&f.cfg.InFlight, "in-flight", 0, "maximum concurrent requests (default: one per connection)")
	fs.Float64Var(&f.cfg.Rate, "rate", 0, "events per second on a schedule (open loop); 0 is a closed loop")
	fs.StringVar(&f.cfg.Payload, "payload", load.JSON, "json (shaped like webhooks, padded to --size) | random | files")
	fs.StringSliceVar(&f.files, "file", nil, "JSON or NDJSON files for --payload files; --size is then ignored")
	fs.StringVar(&f.to, "to", "given", "target nodes: given (those in --addr) | leader | all")
	fs.Uint64Var(&f.cfg.Seed, "seed", 1, "random seed for payloads; ids differ in each run")
	return c
}

// ingest runs the ingest benchmark and prints its result.
func (a *app) ingest(ctx context.Context, f ingestFlags) error {
	c, err := a.connect()
	if err != nil {
		return err
	}
	defer c.Close()

	ctx, cancel := interruptible(ctx)
	defer cancel()

	if f.cfg.Token, err = a.token(); err != nil {
		return err
	}
	if f.cfg.TLS, err = a.tlsConfig(); err != nil {
		return err
	}
	if f.cfg.Texts, err = readTexts(f.files); err != nil {
		return err
	}

	members, err := c.Cluster(ctx)
	if err != nil {
		return err
	}
	if f.cfg.Addresses, err = benchAddresses(f.to, client.SplitAddresses(a.addr), members); err != nil {
		return err
	}

	if err := f.cfg.Validate(); err != nil {
		return usageError{err}
	}

	if err := ensureBenchChannel(ctx, c, f.cfg.Channel); err != nil {
		return err
	}

	// The CPU time of the nodes is optional, so the benchmark runs even if it cannot be read.
	cpuBefore, cpuErr := a.serverCPU(ctx, members)
	r, err := load.Run(ctx, f.cfg)
	if err != nil {
		return err
	}
	if cpuAfter, err := a.serverCPU(context.WithoutCancel(ctx), members); err == nil && cpuErr == nil {
		used := cpuAfter - cpuBefore
		r.ServerCPU = &used
	}

	if err := a.print(r, func(w io.Writer) { ingestTable(w, r) }); err != nil {
		return err
	}

	switch {
	case r.Unknown > 0:
		return errActionUnknown
	case r.Failed():
		return errReported
	}
	return nil
}

func ingestTable(w io.Writer, r *load.Result) {
	row(w, "sent:", fmt.Sprintf("%d events in %d requests, %.2f s", r.Events, r.Requests, r.Seconds))
	row(w, "accepted:", fmt.Sprintf("%d, %.0f events/s, %.1f MB/s", r.Accepted, r.EventsPerSecond, r.EventsPerSecond*float64(r.Size)/1e6))
	row(w, "duplicates:", r.Duplicates)
	row(w, "rejected:", r.Rejected)
	row(w, "unknown:", r.Unknown)
	row(w, "not sent:", r.NotSent)
	for _, text := range sortedKeys(r.Faults) {
		row(w, "", fmt.Sprintf("%d times %s", r.Faults[text], text))
	}

	latencyRow := func(name string, l load.Latency) {
		row(w, name, fmt.Sprintf("p50 %.3f  p90 %.3f  p99 %.3f  p99.9 %.3f  max %.3f ms", l.P50, l.P90, l.P99, l.P999, l.Max))
	}
	latencyRow("latency:", r.Latency)
	if r.Service != nil {
		latencyRow("service time:", *r.Service)
	}

	row(w, "CPU of this client:", fmt.Sprintf("%.2f s, %.2f s per 100000 events", r.ClientCPU, r.Per100k(r.ClientCPU)))
	if r.ServerCPU != nil {
		row(w, "CPU of all nodes:", fmt.Sprintf("%.2f s, %.2f s per 100000 events", *r.ServerCPU, r.Per100k(*r.ServerCPU)))
	}
}

func sortedKeys(m map[string]int64) []string {
	out := make([]string, 0, len(m))
	for k := range m {
		out = append(out, k)
	}
	slices.Sort(out)
	return out
}

// benchAddresses returns the node addresses that --to selects.
func benchAddresses(to string, given []string, c apitype.Cluster) ([]string, error) {
	var out []string
	switch to {
	case "given":
		for _, g := range given {
			out = append(out, strings.TrimPrefix(strings.TrimPrefix(g, "https://"), "http://"))
		}
	case "all", "leader":
		for _, m := range c.Members {
			if m.HTTP != "" && (to == "all" || m.ID == c.Leader) {
				out = append(out, m.HTTP)
			}
		}
		if len(out) == 0 {
			return nil, fmt.Errorf("--to %s: no such node is known (leader %q)", to, c.Leader)
		}
	default:
		return nil, usageError{fmt.Errorf("--to %q: want given, leader or all", to)}
	}
	return out, nil
}

// ensureBenchChannel creates the channel if it does not exist. The new channel deduplicates, retains nothing and never rejects
// new ids.
func ensureBenchChannel(ctx context.Context, c *client.Client, name string) error {
	_, err := c.Channel(ctx, name)
	if !client.NotFound(err) {
		return err
	}

	s := json.RawMessage(`{"name":` + quote(name) + `,"semantics":"at-least-once","order":"none","dedup":{"on_full":"shorten"},"retention":{"keep":"0s"},"emitters":[]}`)
	_, err = c.PutChannel(ctx, name, s, client.PutOptions{})
	return err
}

func quote(s string) string {
	b, _ := json.Marshal(s) // cannot fail for a string
	return string(b)
}

// readTexts reads the payloads: one per line from .ndjson and .jsonl files, and one from any other file.
func readTexts(files []string) ([][]byte, error) {
	var payloads [][]byte
	for _, name := range files {
		b, err := os.ReadFile(name)
		if err != nil {
			return nil, err
		}

		lines := [][]byte{b}
		if strings.HasSuffix(name, ".ndjson") || strings.HasSuffix(name, ".jsonl") {
			lines = bytes.Split(b, []byte{'\n'})
		}

		for _, line := range lines {
			if len(bytes.TrimSpace(line)) == 0 {
				continue
			}

			// Each payload must fit on one line, so that it can be sent as NDJSON.
			var compact bytes.Buffer
			if err := json.Compact(&compact, line); err != nil {
				return nil, fmt.Errorf("%s: %w", name, err)
			}
			payloads = append(payloads, compact.Bytes())
		}
	}

	if len(files) > 0 && len(payloads) == 0 {
		return nil, errors.New("--file: no JSON values found")
	}
	return payloads, nil
}
