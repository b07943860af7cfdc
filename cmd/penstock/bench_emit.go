package main

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/spec"
	"penstock/internal/tool/load"
)

// emitFlags holds the flags of bench emit.
type emitFlags struct {
	kind, size, listen string
	events, batch      int
	concurrency        int
	limit, delay       time.Duration
}

// emitResult is the output of bench emit.
type emitResult struct {
	Kind        string `json:"kind"`
	Events      int64  `json:"events"`
	Delivered   uint64 `json:"delivered"`
	Batch       int    `json:"batch"`
	Size        int    `json:"size_bytes"`
	Concurrency int    `json:"concurrency"`

	Seconds         float64 `json:"seconds"` // from resuming the emitter until the last outcome is committed
	EventsPerSecond float64 `json:"events_per_second"`

	Requests      int64 `json:"requests,omitempty"`       // seen by the receiver
	BytesReceived int64 `json:"bytes_received,omitempty"` // seen by the receiver

	ClientCPU float64 `json:"client_cpu_seconds"`          // of this process, which runs the receiver
	ServerCPU float64 `json:"server_cpu_seconds"`          // of all nodes, or 0 if one of them did not respond
	Per100k   float64 `json:"server_cpu_per_100k_seconds"` // ServerCPU per 100,000 delivered events
}

func (a *app) benchEmitCommand() *cobra.Command {
	var f emitFlags
	c := &cobra.Command{
		Use:   "emit",
		Short: "Measure delivery from the log to a webhook receiver or files",
		Long: `Create a channel with a paused emitter, fill it, resume the emitter, and measure the time until the last
delivery is committed. This process acts as the webhook receiver and returns 200 after --delay.

The channel is deleted afterwards. A file emitter leaves its files in bench-emit, in its owner's data directory.

Required roles: admin, operator and producer:bench-emit-*.`,
		Args: args(cobra.NoArgs),
		RunE: func(cmd *cobra.Command, _ []string) error { return a.emit(cmd.Context(), f) },
	}

	fs := c.Flags()
	fs.StringVar(&f.kind, "kind", spec.KindWebhook, "webhook | file")
	fs.IntVar(&f.events, "events", 20_000, "events to deliver")
	fs.IntVar(&f.batch, "batch", 1, "events per batch (one webhook request or one file)")
	fs.StringVar(&f.size, "size", "1KiB", "payload size of one event")
	fs.IntVar(&f.concurrency, "concurrency", 16, "concurrent delivery attempts")
	fs.DurationVar(&f.limit, "duration", 2*time.Minute, "give up after this long")
	fs.DurationVar(&f.delay, "delay", 0, "how long the receiver takes to respond")
	fs.StringVar(&f.listen, "listen", "127.0.0.1:0", "listen address of the receiver; the nodes must be able to reach it")
	return c
}

// emit runs the delivery benchmark and prints its result.
func (a *app) emit(ctx context.Context, f emitFlags) error {
	var size spec.Size
	if err := size.UnmarshalText([]byte(f.size)); err != nil || size < 1 || size > load.MaxSize {
		return usageError{fmt.Errorf("--size %q: want a size with a unit, such as 1KiB", f.size)}
	}
	if f.kind != spec.KindWebhook && f.kind != spec.KindFile {
		return usageError{fmt.Errorf("--kind %q: want webhook or file", f.kind)}
	}
	validBatch := f.batch >= 1 && f.batch <= load.MaxBatch
	if f.events < 1 || !validBatch || f.concurrency < 1 || f.limit <= 0 {
		return usageError{errors.New("--events, --batch, --concurrency and --duration must be positive")}
	}

	c, err := a.connect()
	if err != nil {
		return err
	}
	defer c.Close()

	ctx, cancel := interruptible(ctx)
	defer cancel()
	ctx, stop := context.WithTimeout(ctx, f.limit)
	defer stop()

	rec, err := startReceiver(f.listen, f.delay)
	if err != nil {
		return err
	}
	defer rec.close()

	r := &emitResult{Kind: f.kind, Batch: f.batch, Size: int(size), Concurrency: f.concurrency}
	if err := a.emitOnce(ctx, c, f, rec, r); err != nil {
		return err
	}

	return a.print(r, func(w io.Writer) {
		row(w, "delivered:", fmt.Sprintf("%d events in batches of %d, %.2f s, %.0f events/s", r.Delivered, r.Batch, r.Seconds, r.EventsPerSecond))
		row(w, "received:", fmt.Sprintf("%d requests, %d bytes", r.Requests, r.BytesReceived))
		row(w, "CPU of this client:", fmt.Sprintf("%.2f s", r.ClientCPU))
		row(w, "CPU of all nodes:", fmt.Sprintf("%.2f s, %.2f s per 100000 events", r.ServerCPU, r.Per100k))
	})
}

// emitOnce fills a temporary channel, waits for the deliveries and deletes the channel.
func (a *app) emitOnce(ctx context.Context, c *client.Client, f emitFlags, rec *receiver, r *emitResult) error {
	name, err := f.createChannel(ctx, c, rec)
	if err != nil {
		return err
	}
	defer func() {
		cleanupCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
		defer cancel()
		if _, err := c.DeleteChannel(cleanupCtx, name, client.DeleteOptions{Discard: true}); err != nil {
			a.notef("penstock: channel %s was not removed: %v", name, err)
		}
	}()

	// Keep the emitter paused while the channel fills, so that only delivery is measured.
	if err := c.PauseEmitter(ctx, name, emitterName, "bench"); err != nil {
		return err
	}

	members, err := c.Cluster(ctx)
	if err != nil {
		return err
	}
	if r.Events, err = a.fill(ctx, f, r, name); err != nil {
		return err
	}

	serverCPUBefore, cpuErr := a.serverCPU(ctx, members)
	clientCPUBefore := load.CPUSeconds()
	start := time.Now()

	if err := c.ResumeEmitter(ctx, name, emitterName, "bench"); err != nil {
		return err
	}
	if r.Delivered, err = waitForDeliveries(ctx, c, name, uint64(r.Events)); err != nil {
		return err
	}

	r.Events = int64(r.Delivered)
	r.Seconds = time.Since(start).Seconds()
	r.ClientCPU = load.CPUSeconds() - clientCPUBefore
	if serverCPUAfter, err := a.serverCPU(ctx, members); err == nil && cpuErr == nil {
		r.ServerCPU = serverCPUAfter - serverCPUBefore
		r.Per100k = r.ServerCPU / float64(r.Delivered) * 1e5
	}
	r.EventsPerSecond = float64(r.Delivered) / r.Seconds
	r.Requests, r.BytesReceived = rec.requests.Load(), rec.bytes.Load()
	return nil
}

const emitterName = "bench"

// createChannel creates a channel with a random name and the emitter that the flags describe.
func (f *emitFlags) createChannel(ctx context.Context, c *client.Client, rec *receiver) (name string, err error) {
	id := make([]byte, 6)
	if _, err := rand.Read(id); err != nil {
		return "", err
	}
	name = "bench-emit-" + hex.EncodeToString(id)

	ch := spec.Channel{
		Name:      name,
		Semantics: spec.AtLeastOnce,
		Order:     spec.OrderNone,
		Dedup:     spec.Dedup{OnFull: "shorten"},
	}

	e := spec.Emitter{
		Name:        emitterName,
		Kind:        f.kind,
		Start:       "earliest",
		Concurrency: f.concurrency,
		Batch:       spec.Batch{Events: f.batch, Linger: spec.Duration(100 * time.Millisecond)},
	}
	if f.batch == 1 {
		e.Batch.Linger = 0
	}
	switch f.kind {
	case spec.KindWebhook:
		e.Webhook = &spec.Webhook{URL: rec.url}
	case spec.KindFile:
		e.File = &spec.File{Directory: "bench-emit"}
		e.AcceptWarnings = []string{spec.WarningLocalFiles}
	}
	ch.Emitters = []spec.Emitter{e}
	ch.ApplyDefaults()

	b, err := json.Marshal(ch)
	if err != nil {
		return "", err
	}
	_, err = c.PutChannel(ctx, name, b, client.PutOptions{})
	return name, err
}

// fill sends the events and returns the number that were certainly accepted.
func (a *app) fill(ctx context.Context, f emitFlags, r *emitResult, channel string) (int64, error) {
	addresses, err := benchAddresses("given", client.SplitAddresses(a.addr), apitype.Cluster{})
	if err != nil {
		return 0, err
	}
	token, err := a.token()
	if err != nil {
		return 0, err
	}
	tlsConfig, err := a.tlsConfig()
	if err != nil {
		return 0, err
	}

	filled, err := load.Run(ctx, load.Config{
		Addresses:   addresses,
		Channel:     channel,
		Events:      f.events,
		Duration:    f.limit,
		Size:        r.Size,
		Batch:       min(100, f.events),
		Payload:     load.JSON,
		Connections: 8,
		Timeout:     a.timeout,
		Seed:        1,
		Token:       token,
		TLS:         tlsConfig,
	})
	if err != nil {
		return 0, err
	}

	// Some failures are tolerable, because the ledger later tells us how many events were accepted.
	if filled.Failed() {
		a.notef("penstock: filling the channel: %d events rejected, %d unknown, %d not sent: %v", filled.Rejected, filled.Unknown, filled.NotSent, filled.Faults)
	}
	if filled.Accepted == 0 {
		return 0, errors.New("the channel could not be filled")
	}
	return filled.Accepted, nil
}

// waitForDeliveries waits until the channel has accepted at least n events and has delivered all of them. It returns
// the number of delivered events.
func waitForDeliveries(ctx context.Context, c *client.Client, channel string, n uint64) (uint64, error) {
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()

	var e apitype.LedgerRow
	for {
		l, err := c.Ledger(ctx, channel)
		if err == nil && len(l.Emitters) == 1 {
			e = l.Emitters[0]
			switch {
			case l.Accepted >= n && e.Delivered == l.Accepted:
				return e.Delivered, nil
			case l.Accepted >= n && e.Pending == 0 && e.Sum() == l.Accepted:
				return e.Delivered, fmt.Errorf("%d events were not delivered: %+v", l.Accepted-e.Delivered, e)
			}
		}

		select {
		case <-tick.C:
		case <-ctx.Done():
			return e.Delivered, fmt.Errorf("%d of %d events were delivered in time", e.Delivered, n)
		}
	}
}

// receiver is a webhook destination that accepts every request.
type receiver struct {
	url             string
	listener        net.Listener
	requests, bytes atomic.Int64
}

func startReceiver(listen string, delay time.Duration) (*receiver, error) {
	l, err := net.Listen("tcp", listen)
	if err != nil {
		return nil, fmt.Errorf("--listen: %w", err)
	}

	r := &receiver{url: "http://" + l.Addr().String() + "/", listener: l}
	server := load.Receiver{Took: func(_ string, size int64) {
		time.Sleep(delay)
		r.requests.Add(1)
		r.bytes.Add(size)
	}}
	go func() { _ = server.Serve(l) }()
	return r, nil
}

func (r *receiver) close() { _ = r.listener.Close() }
