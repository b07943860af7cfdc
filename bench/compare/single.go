package main

import (
	"context"
	"fmt"

	"penstock/internal/tool/load"
)

// The rows of the part single. A row has the same name in every setup.
const (
	oneInFlight   = "1 event in flight"
	manyInFlight  = "64 single events in flight"
	manyConnected = "64 single events on 64 connections"
	withProducer  = "64 callers of the client library"
	inBatches     = "10 batches of 100 in flight"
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
	err := r.inRounds(o, []turn{
		{thisBuild, func(n note) error {
			return s.onCluster(ctx, n, s.memory, s.quiet, s.forwarding, s.ingest, s.delivery, s.arrival, s.idleEmitters)
		}},
		{theNATS, func(n note) error { return s.nats(ctx, n) }},
		{theOutbox, func(n note) error { return s.outbox(ctx, n, steady, flatOut) }},
		{physics, func(n note) error { return noteLimits(o.dir, handicap{}, n) }},
	})
	if err != nil {
		return "", err
	}

	text := roundsCaption(o) + ratioTable(singleRatios(&r)) + "\n" + r.table(theNATS, theOutbox, physics)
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

// nats measures NATS for each of Penstock's rows of ingest.
func (s singleRun) nats(ctx context.Context, n note) error {
	system := &natsSystem{always: true}
	return withCluster(s.options, system, func() error {
		// This warms the servers up, as the step memory does for Penstock.
		if _, err := system.load(ctx, batchRow(fastBatches, load.JSON), steadyAfter); err != nil {
			return fmt.Errorf("warm up: %w", err)
		}

		var shared, separate, one, fast, atomic measured
		for _, step := range []struct {
			row
			into *measured
		}{
			{messageRow(64, load.JSON), &shared},
			{messageRow(64, load.JSON).in(connectionEach), &separate},
			{messageRow(1, load.JSON), &one},
			{batchRow(fastBatches, load.JSON), &fast},
			{batchRow(atomicBatches, load.JSON), &atomic},
		} {
			var err error
			if *step.into, err = measureWarm(ctx, s.options, system, step.row); err != nil {
				return fmt.Errorf("%s: %w", step.name, err)
			}
		}

		// On a shared connection, the client of NATS gathers its callers' writes, as our client library does. Single
		// requests are compared both with that and with callers that have a connection each, as HTTP callers do.
		n.load(withProducer, shared)
		n.load(manyInFlight, shared)
		n.load(manyConnected, separate)
		n.load(oneInFlight, one)

		// Of its two kinds of batches, the faster one counts.
		if atomic.rate > fast.rate {
			fast = atomic
		}
		n.load(inBatches, fast)
		return nil
	})
}

func (s singleRun) outbox(ctx context.Context, n note, loads ...traffic) error {
	db, err := startPostgres(ctx, s.dir)
	if err != nil {
		return err
	}
	defer db.stop()

	for _, t := range loads {
		if s.claims[t.name] == 0 {
			if s.claims[t.name], err = s.bestClaim(ctx, db, t); err != nil {
				return err
			}
		}

		err := db.withWorker(ctx, s.destination.endpoint, s.claims[t.name], t.batch, func(path route) error { return s.trip(ctx, t, path, n) })
		if err != nil {
			return err
		}
	}
	return nil
}

// trip warms a route up, and measures it.
func (s singleRun) trip(ctx context.Context, t traffic, path route, n note) error {
	if _, err := s.destination.measure(ctx, t, path, s.duration()/4); err != nil {
		return err
	}
	got, err := undisturbed(s.host, func() (trip, error) { return s.destination.measure(ctx, t, path, s.duration()) })
	n.load(toWebhook(t), measured{rate: got.rate, p50: got.p50, serverCPU: got.cpu})
	return err
}
