package pluginhost

import (
	"context"

	"penstock/internal/spec"
	"penstock/plugin"
	"penstock/plugin/pluginv1"
)

// Describe asks a short-lived process to validate the configuration. It leaves the references unresolved, because a
// channel may be declared before its secrets exist.
func (h *Host) Describe(ctx context.Context, g spec.Plugin, id *plugin.Instance) (*plugin.Description, error) {
	p, err := h.start(ctx, g, id, unresolved{})
	if err != nil {
		return nil, err
	}
	defer p.Close()
	return pluginv1.NewConnectorClient(p).Describe(ctx, p.Instance)
}

// unresolved is a Secrets that returns each reference as its own value.
type unresolved struct{}

func (unresolved) Read(_ context.Context, ref string) (string, error) { return ref, nil }
