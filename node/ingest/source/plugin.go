package source

import (
	"cmp"
	"context"

	"penstock/internal/pluginhost"
	"penstock/plugin/pluginv1"
)

// Supervisor starts a plugin's process again whenever it ends, after a backoff.
type Supervisor interface {
	// Next waits for the running process, or for the failure of the next start.
	Next(ctx context.Context) (Plugin, error)
	// Close returns once the process has ended.
	Close()
}

// Plugin is one process of a source plugin. It limits the duration of each call, and is safe for concurrent use.
type Plugin interface {
	// Open adds the instance to req.
	Open(ctx context.Context, req *pluginv1.OpenSourceRequest) error
	Read(ctx context.Context, req *pluginv1.ReadRequest) (*pluginv1.SourceBatch, error)
	Ack(ctx context.Context, req *pluginv1.AckRequest) error
	Cleanup(ctx context.Context) error
	// Gauges returns the latest measurements without waiting.
	Gauges() map[string]float64
	// Kill ends the process. The supervisor logs the cause.
	Kill(cause error)
}

// Hosted is the Supervisor for real processes.
type Hosted struct{ *pluginhost.Supervisor }

// Next implements Supervisor.
func (h Hosted) Next(ctx context.Context) (Plugin, error) {
	p, err := h.Process(ctx)
	if err != nil {
		return nil, err
	}
	return process{p, pluginv1.NewSourceClient(p)}, nil
}

type process struct {
	*pluginhost.Process
	client pluginv1.SourceClient
}

func (p process) Open(ctx context.Context, req *pluginv1.OpenSourceRequest) error {
	req.Instance = p.Instance
	_, err := p.client.Open(ctx, req)
	return err
}

func (p process) Read(ctx context.Context, req *pluginv1.ReadRequest) (*pluginv1.SourceBatch, error) {
	b, err := p.client.Read(ctx, req)
	for _, r := range b.GetRecords() {
		if r.Poison != "" {
			// The reason becomes a part of the event, which only consumers can read.
			r.Poison = cmp.Or(p.Text(r.Poison).For(true), "no reason given")
		}
	}
	return b, err
}

func (p process) Ack(ctx context.Context, req *pluginv1.AckRequest) error {
	_, err := p.client.Ack(ctx, req)
	return err
}

func (p process) Cleanup(ctx context.Context) error {
	_, err := p.client.Cleanup(ctx, p.Instance)
	return err
}
