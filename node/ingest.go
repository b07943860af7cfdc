package node

import (
	"runtime"

	"penstock/event"
	"penstock/internal/cores"
	"penstock/node/config"
	"penstock/node/ingest"
)

func (n *Node) openIngest() {
	n.cores = cores.New(runtime.GOMAXPROCS(0))
	n.ingest = ingest.New(ingestConfig(n.cfg.Limits), ingest.Deps{
		Machine: n.machine, Cluster: n.cluster, Log: n.wal, Cores: n.cores, Secrets: n.secrets, Metrics: n.registry, Logger: n.log,
		MaxOpen: int64(n.cfg.DeadLetter.MaxOpen), Tracer: n.tracer,
	})
}

func ingestConfig(l config.Limits) ingest.Config {
	return ingest.Config{
		Limits:        event.Limits{EventBytes: int(l.EventBytes), BodyBytes: int(l.BodyBytes), Events: l.Events, Depth: l.Depth},
		InFlight:      min(l.InFlight, l.Connections), // otherwise one caller's quota could hold every connection
		InFlightBytes: int64(l.InFlightBytes),
	}
}
