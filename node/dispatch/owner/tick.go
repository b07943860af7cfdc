package owner

import (
	"context"
	"log/slog"
	"time"

	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/loop"
)

// tickInterval is the least time between two looks for a due batch. So it bounds how late one may be closed.
const tickInterval = 50 * time.Millisecond

// Ticker proposes a tick when an open batch is past its linger time. It acts only on the leader.
type Ticker struct {
	Machine  *fsm.Machine
	Cluster  Cluster
	IsLeader func() bool
	Logger   *slog.Logger
}

// Run works until ctx ends. It sleeps until the next entry while no batch is open.
func (t *Ticker) Run(ctx context.Context) {
	failures := loop.Failures{Log: t.Logger, Action: "commit tick"}
	for loop.Sleep(ctx, tickInterval) {
		changed := t.Machine.Changed()
		if early := time.Duration(t.Machine.NextTick() - t.Cluster.Now().UnixNano()); early > tickInterval {
			loop.SleepOrWake(ctx, min(early-tickInterval, clockLook), changed)
		} else if early <= 0 && t.IsLeader() {
			failures.Note(ctx, t.tick(ctx))
		}
	}
}

// clockLook bounds a sleep, because the cluster's time can jump when a node first learns it.
const clockLook = time.Second

func (t *Ticker) tick(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	_, err := command.Commit[command.PlainResult](ctx, t.Cluster, command.Tick{})
	return err
}
