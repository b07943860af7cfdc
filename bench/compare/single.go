package main

import "context"

// The rows of the part single. A row has the same name in every setup.
const (
	oneInFlight   = "1 event in flight"
	manyInFlight  = "64 single events in flight"
	manyConnected = "64 single events on 64 connections"
	withProducer  = "64 callers of the client library"
	inBatches     = "10 batches of 100 in flight"
	atSteadyRate  = "a steady 3,000 single events/s"
	besideIdle    = "64 single events beside 1,000 idle emitters"
	justBefore    = "64 single events before the idle emitters"
	forwardingCPU = "added by forwarding" + cpuPerEvent
	idleCPU       = "three idle nodes: % of a core"
	peakMemory    = "peak of a node after 500,000 events: MiB"
	ownerLeads    = "arrival at 20/s, the leader as owner" + latency
	ownerFollows  = "arrival at 20/s, a follower as owner" + latency
	followerRead  = "read at a follower after a write" + latency
	followerTail  = "waiting tail at a follower" + latency
)

// ingestRows are the loads that the parts single and slow share.
var ingestRows = []struct {
	name string
	row
}{{oneInFlight, oneRequest}, {manyInFlight, manyRequests}, {inBatches, jsonBatches}}

func toWebhook(t traffic) string { return "to a webhook, " + t.name }

// singleRun measures what a user sees who sends one event at a time.
type singleRun struct {
	outboxRun
	claims  map[string]int // the outbox worker's best batch size, by traffic
	nodeEnv []string       // further variables of Penstock's nodes
}

func compareSingle(ctx context.Context, o options) (string, error) {
	s := singleRun{
		outboxRun: outboxRun{options: o, destination: newDestination()},
		claims:    map[string]int{},
	}
	defer s.destination.server.Close()

	var r results
	if err := eachRound(o, func(round int) error { return s.ingestRound(ctx, round, &r) }); err != nil {
		return "", err
	}
	if err := eachRound(o, func(round int) error { return s.deliveryRound(ctx, round, &r) }); err != nil {
		return "", err
	}

	// The remaining rows have no rival.
	err := r.inRounds(o, []turn{
		{thisBuild, func(n note) error {
			return s.onCluster(ctx, n, s.memory, s.quiet, s.forwarding, s.arrival, s.idleEmitters)
		}},
		{physics, func(n note) error { return noteLimits(o.dir, handicap{}, n) }},
	})
	if err != nil {
		return "", err
	}

	ratios := append(singleRatios(&r), r.againstOld()...)
	text := turnsCaption(o) + ratioTable(ratios) + "\n" + r.table(theNATS, theOutbox, physics)
	return text, drawChart(o.doc, "single", &r, []string{thisBuild, theNATS},
		withProducer+perSecond, inBatches+perSecond, manyConnected+perSecond, manyInFlight+perSecond)
}

func singleRatios(r *results) []ratio {
	return []ratio{
		r.against(theNATS, withProducer+perSecond),
		r.against(theNATS, withProducer+cpuPerEvent),
		r.against(theNATS, inBatches+perSecond),
		r.against(theNATS, oneInFlight+latency),
		r.against(theNATS, oneInFlight+cpuPerEvent),
		r.against(theNATS, manyInFlight+perSecond),
		r.against(theNATS, manyInFlight+cpuPerEvent),
		r.against(theNATS, manyConnected+perSecond),
		r.against(theNATS, manyConnected+cpuPerEvent),
		r.against(theOutbox, toWebhook(flatOut)+perSecond),
		r.against(theOutbox, toWebhook(flatOut)+cpuPerEvent),
		r.against(theOutbox, toWebhook(steady)+cpuPerEvent),
		{"arrival at 20/s, a follower ÷ the leader as owner", r.of(thisBuild, ownerFollows) / r.of(thisBuild, ownerLeads)},
		{"CPU of ingest with 1,000 idle emitters ÷ without", r.of(thisBuild, besideIdle+cpuPerEvent) / r.of(thisBuild, justBefore+cpuPerEvent)},
	}
}
