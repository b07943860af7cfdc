package main

import (
	"context"
	"fmt"
	"time"

	"penstock/client/apitype"
)

// serverCPU sums the CPU seconds in the metrics of all members. It fails if any member does not respond.
func (a *app) serverCPU(ctx context.Context, c apitype.Cluster) (float64, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()

	sum := 0.0
	for _, m := range c.Members {
		v, err := a.processCPU(ctx, m.HTTP)
		if err != nil {
			return 0, fmt.Errorf("metrics of %s: %w", m.ID, err)
		}
		sum += v
	}
	return sum, nil
}

func (a *app) processCPU(ctx context.Context, addr string) (float64, error) {
	c, err := a.connectTo(addr)
	if err != nil {
		return 0, err
	}
	defer c.Close()

	return c.Metric(ctx, "process_cpu_seconds_total")
}
