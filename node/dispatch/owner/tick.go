package owner

import (
	"context"
	"log/slog"
	"time"

	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/loop"
)

// tickInterval is the least time between two ticks. It also bounds how late a batch may be closed.
const tickInterval = 50 * time.Millisecond

// Ticker proposes a tick when an open batch is past its linger time. It acts only on the leader.
type Ticker struct {
	Machine  *fsm.Machine
	Cluster  Cluster
	IsLeader func() bool
	Logger   *slog.Logger
}

// Run proposes ticks until ctx ends. It sleeps until the next batch is due, or until an entry may have opened one.
// Followers run the loop too, because no entry tells a node that it has become the leader.
func (t *Ticker) Run(ctx context.Context) {
	failures := loop.Failures{Log: t.Logger, Action: "commit tick"}
	for ctx.Err() == nil {
		changed := t.Machine.Changed()
		switch untilDue := time.Duration(t.Machine.NextTick() - t.Cluster.Now().UnixNano()); {
		case untilDue <= 0:
			if t.IsLeader() {
				failures.Note(ctx, t.tick(ctx))
			}
			loop.Sleep(ctx, tickInterval)
		case untilDue <= tickInterval:
			loop.Sleep(ctx, max(untilDue, minSleep))
		default:
			loop.Sleep(ctx, tickInterval)
			loop.SleepOrWake(ctx, min(untilDue-tickInterval, maxSleep), changed)
		}
	}
}

// minSleep limits how often Run wakes up while new events keep closing batches with a short linger.
const minSleep = 10 * time.Millisecond

// maxSleep bounds a sleep, because the cluster's time can jump when a node first learns it.
const maxSleep = time.Second

func (t *Ticker) tick(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	_, err := command.Commit[command.PlainResult](ctx, t.Cluster, command.Tick{})
	return err
}
