package pluginhost

import (
	"context"
	"fmt"
	"regexp"
	"time"

	goplugin "github.com/hashicorp/go-plugin"
	health "google.golang.org/grpc/health/grpc_health_v1"

	"penstock/internal/loop"
	"penstock/plugin/pluginv1"
)

const (
	healthInterval = time.Second
	memoryInterval = 200 * time.Millisecond
)

var gaugeName = regexp.MustCompile(`^[a-z][a-z0-9_]{0,62}$`)

// watch checks the health of the process until it ends, and then cleans up.
func (p *Process) watch() {
	defer close(p.done)
	for loop.Sleep(p.life, healthInterval) {
		if err := p.CheckHealth(p.life); err != nil {
			p.end(err)
		}
	}
	p.cleanUp()
}

// CheckHealth asks the plugin's health service, and reads its gauges.
func (p *Process) CheckHealth(ctx context.Context) error {
	state, err := health.NewHealthClient(p).Check(ctx, &health.HealthCheckRequest{Service: goplugin.GRPCServiceName})
	if err != nil {
		// Drop the error's class, because it says nothing about other calls.
		return Transient(fmt.Errorf("health check: %w", err))
	}
	if state.Status != health.HealthCheckResponse_SERVING {
		return fmt.Errorf("health check: the plugin is %v", state.Status)
	}

	response, err := pluginv1.NewConnectorClient(p).Gauges(ctx, &pluginv1.Empty{})
	if err != nil {
		return Transient(fmt.Errorf("read gauges: %w", err))
	}
	if len(response.Gauges) > pluginv1.MaxGauges {
		return fmt.Errorf("it has %d gauges, more than %d", len(response.Gauges), pluginv1.MaxGauges)
	}
	for name := range response.Gauges {
		if !gaugeName.MatchString(name) {
			return p.Text(name).Quote(fmt.Errorf("the name of a gauge does not match %v", gaugeName))
		}
	}

	p.gauges.Store(&response.Gauges)
	return nil
}

// watchMemory kills the process if it exceeds its max_memory. It has to poll, because a node usually may not create a
// cgroup, and Linux ignores RLIMIT_RSS.
func (p *Process) watchMemory() {
	for loop.Sleep(p.life, memoryInterval) {
		resident := residentBytes(p.pid)
		p.resident.Store(resident)
		if resident > int64(p.spec.MaxMemory) {
			p.end(fmt.Errorf("it has %d MiB resident, %w of %v", resident>>20, errMemory, p.spec.MaxMemory))
		}
	}
}

// Gauges returns the measurements of the last health check. The caller must not modify them.
func (p *Process) Gauges() map[string]float64 {
	if gauges := p.gauges.Load(); gauges != nil {
		return *gauges
	}
	return nil
}
