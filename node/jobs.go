package node

import (
	"context"
	"sync"

	"penstock/emit"
	"penstock/fsm"
	"penstock/node/dispatch/job"
)

func (n *Node) openJobs() {
	n.jobs = job.New(job.Deps{
		NodeID: n.cfg.MemberID(), Machine: n.machine, Log: n.history, Reader: n.reader, Cluster: n.cluster,
		Filters: n.filters, Queues: n.queues, Logger: n.log,
		PageEvents: n.opts.Sizes.MovePageEvents,
	})
	n.registry.MustRegister(job.NewMetrics(n.machine))
}

// runReplays runs an emitter's replays and jobs until ctx ends.
func (n *Node) runReplays(ctx context.Context, info fsm.EmitterInfo, cfg emit.Config, deps emit.Deps) {
	var jobs sync.WaitGroup
	jobs.Go(func() { n.jobs.Run(ctx, cfg, deps) })
	n.deadLetters.RunReplays(ctx, info, cfg, deps)
	jobs.Wait()
}
