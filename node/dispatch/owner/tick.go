package owner

import (
	"context"
	"log/slog"
	"time"

	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/loop"
)

// tickInterval bounds how late a batch may be closed past its linger.
const tickInterval = 50 * time.Millisecond

// Ticker proposes a tick when an open batch is past its linger time. It acts only on the leader.
type Ticker struct {
	Machine  *fsm.Machine
	Cluster  Cluster
	IsLeader func() bool
	Logger   *slog.Logger
}

// Run checks every tickInterval until ctx ends.
func (t *Ticker) Run(ctx context.Context) {
	loop.Every(ctx, tickInterval, t.Logger, "commit tick", t.step)
}

func (t *Ticker) step(ctx context.Context) error {
	if !t.IsLeader() || !t.Machine.TickDue(t.Cluster.Now().UnixNano()) {
		return loop.ErrIdle
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	_, err := command.Commit[command.PlainResult](ctx, t.Cluster, command.Tick{})
	return err
}
