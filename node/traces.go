package node

import (
	"penstock/emit"
	"penstock/node/tracing"
	"penstock/node/tracing/export"
)

// openTraces leaves n.tracer nil if tracing is off. Run closes the export, after everything that makes spans.
func (n *Node) openTraces() {
	n.spans = export.Open(export.Config{
		Allowed: n.opts.Traces, Cluster: n.cfg.Cluster.Name, NodeID: n.cfg.Node.ID, Version: n.opts.Version,
		Metrics: n.registry, Logger: n.log,
	})
	n.tracer = tracing.New(n.spans.Provider())
}

// traceSink implements emit.SinkDeps.Trace.
func (n *Node) traceSink(s emit.Sink, sender emit.Sender, emitter string) emit.Sink {
	ch, _ := n.machine.ChannelByIndex(sender.ChannelIndex) // the sink of a deleted channel is closed at once
	return n.tracer.Sink(s, ch.Name, emitter)
}
